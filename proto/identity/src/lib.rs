//! Who is who: the cluster's certificate authority, the certificates of servers, nodes and users, join tokens, and the TLS configurations
//! made of them. Both sides of every connection need it; it opens none itself.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod anyone;
mod asked;
mod ca;
mod crypto;
pub mod handover;
mod hidden;
pub mod kubeconfig;
pub mod openssl_style;
mod own;
pub mod sealing;
mod tls;
mod token;
mod trust;

pub use asked::Asker;
pub use ca::{
    Ca, LEAF_LIFE, Pair, SERVER_NAME, Subject, certificate_key_hash, common_name, each, hash, issuer_hash,
    organization, request, request_key_hash, stance,
};
pub use crypto::install_crypto;
pub use hidden::Hidden;
pub use own::Own;
pub use tls::{client, client_of_anyone, client_with, joining_client, server, server_name, server_with};
pub use token::{Role, Token, random_text};
pub use trust::Trust;

/// What went wrong with a key, a certificate or a token.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("making or reading a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("the key is of none of the authority's certificates beside it: one of the two files was exchanged")]
    OtherKey,
    #[error("TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
    #[error("not a PEM file with the expected content: {0}")]
    Pem(String),
    #[error("no certificate can be made that is good for {0}: give a life of a second at least, such as 365 days")]
    BadLife(jiff::SignedDuration),
    #[error("{0:?} is not a DNS name, so it cannot be put in a certificate")]
    BadName(String),
    #[error("this authority signs no certificates for the usage {0:?}")]
    BadUsage(String),
    #[error("{0:?} is the name by which the cluster's servers are known, so it is in no other's certificate")]
    KeptName(String),
    #[error(
        "the subject of a signing request has one common name at most, and nothing in it that cannot be read as text"
    )]
    BadSubject,
    #[error("checking client certificates: {0}")]
    Verifier(String),
    #[error("this is not a join token: {0}. `skiff token create` on a server makes one")]
    BadToken(String),
    #[error("the keys that seal Secrets: {0}")]
    SealingKeys(String),
}
