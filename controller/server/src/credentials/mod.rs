//! The cluster CA, the certificates that it issues, and the keys that sign service account tokens.

pub mod ca;
pub mod cert_check;
pub mod csr_signer;
pub(crate) mod holder;
pub mod kubelet_certificate;
pub(crate) mod renew;
pub mod revoked;
pub mod token_keys;
