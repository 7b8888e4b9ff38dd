//! Cluster PKI: the CA, certificates for servers, nodes and users, join tokens, and the TLS configurations built from
//! them. Both ends of every connection use this crate, but it opens no connections itself.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod ca;
mod crypto;
mod csr;
pub mod encryption;
pub mod handover;
pub mod kubeconfig;
mod names;
mod redacted;
mod reloadable;
mod tls;
mod token;
mod trust;
pub mod user;

pub use ca::{
    Ca, CertPair, LEAF_LIFE, SERVER_NAME, Subject, certificate_key_hash, common_name, hash, issuer_hash, organization,
    request, request_key_hash, seconds_left, split_certificates, trust_fingerprint, user_and_groups,
};
pub use crypto::install_crypto;
pub use csr::CsrSubject;
pub use redacted::Redacted;
pub use reloadable::ReloadableCert;
pub use skiff_tls::provider;
pub use skiff_tls::trust::is_other_cluster;
pub use tls::{
    client, client_trusting, client_with, insecure_client, joining_client, server, server_name, server_with,
};
pub use token::{Role, Token, random_text};
pub use trust::Trust;

/// An error involving a key, certificate or token.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to create or parse a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("the key matches none of the CA certificates stored with it: one of the two files was replaced")]
    KeyMismatch,
    #[error("TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
    #[error("not a PEM file with the expected content: {0}")]
    Pem(String),
    #[error("invalid certificate lifetime {0}: use at least one second, such as 365 days")]
    BadLifetime(jiff::SignedDuration),
    #[error("{0:?} is not a DNS name, so it cannot be put in a certificate")]
    BadName(String),
    #[error("this CA does not sign certificates for the usage {0:?}")]
    BadUsage(String),
    #[error("{0:?} is reserved for the cluster's servers and cannot be in another certificate")]
    ReservedName(String),
    #[error("the subject of a signing request must have at most one common name and only text attributes")]
    BadSubject,
    #[error("checking client certificates: {0}")]
    Verifier(String),
    #[error("invalid join token: {0}. Create one with `skiff token create` on a server")]
    BadToken(String),
    #[error("generating an RSA key: {0}")]
    UserKey(String),
    #[error("Secret encryption keys: {0}")]
    EncryptionKeys(String),
}
