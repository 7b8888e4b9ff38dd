//! Actionable messages for registry errors, because a pod's events are often all that the user sees.

use super::distribution::RegistryError;
use super::hosts::REGISTRIES_DIR;
use super::ssrf::BlockedName;

/// The registry operation that failed.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// `host` or `host:port`.
    pub registry: &'a str,
    pub with_password: bool,
    pub pushing: bool,
}

/// Formats an error with its causes and the suggested next step.
pub fn explain(attempt: Attempt<'_>, failure: &RegistryError) -> String {
    let causes = || std::iter::successors(Some(failure as &(dyn std::error::Error + 'static)), |&error| error.source());
    let cause = causes().map(ToString::to_string).collect::<Vec<_>>().join(": ");

    let advice = match failure {
        RegistryError::Status(status, _) => advice_for_status(attempt, status.as_u16(), &cause),
        RegistryError::Transport(_) if causes().any(|error| error.is::<BlockedName>()) => None,
        RegistryError::Transport(_) => advice_for_connection(attempt.registry, &cause),
        _ => None,
    };
    advice.map(|advice| format!("{cause}; {advice}")).unwrap_or(cause)
}

/// What the body of an error response adds to its status.
#[derive(PartialEq)]
enum ErrorDetail {
    NeedsTls,
    UnknownBlob,
    UnknownRepository,
    ImmutableTag,
    InvalidManifest,
}

impl ErrorDetail {
    /// Registries and their proxies have no common format, so this looks for OCI error codes and known phrases.
    fn parse(status: u16, text: &str) -> Option<ErrorDetail> {
        Some(match status {
            400 if text.contains("HTTPS") => ErrorDetail::NeedsTls,
            404 if text.contains("BLOB_UNKNOWN") => ErrorDetail::UnknownBlob,
            404 if text.contains("NAME_UNKNOWN") => ErrorDetail::UnknownRepository,
            400 | 409 | 412 if text.to_ascii_lowercase().contains("immutable") => ErrorDetail::ImmutableTag,
            400 | 415 if text.contains("MANIFEST_INVALID") => ErrorDetail::InvalidManifest,
            _ => return None,
        })
    }
}

fn advice_for_status(attempt: Attempt<'_>, status: u16, cause: &str) -> Option<String> {
    let Attempt { registry, with_password, pushing } = attempt;
    let authenticate = if pushing {
        format!("add a password for {registry} to Docker's config.json")
    } else {
        format!("provide a password for {registry} (for a pod: imagePullSecrets; for a command: Docker's config.json)")
    };
    let mirror = format!("configure a mirror in {REGISTRIES_DIR}/{registry}/mirrors");
    let detail = ErrorDetail::parse(status, cause);

    Some(match status {
        _ if detail == Some(ErrorDetail::NeedsTls) => tls_advice(registry),
        401 | 403 if with_password => {
            "the password is wrong, has expired, or has no access to this repository: check it and the image name"
                .into()
        }
        401 | 403 => format!("the repository is private or does not exist: check the name, or {authenticate}"),
        404 if detail == Some(ErrorDetail::UnknownBlob) => {
            "a blob of the image is missing from the registry: push it again".into()
        }
        404 if pushing || detail == Some(ErrorDetail::UnknownRepository) => {
            "there is no such repository: check the name".into()
        }
        404 => {
            "there is no such tag or digest: check the name (without a tag it means :latest), and that it was pushed"
                .into()
        }
        405 if pushing => "it is read-only, as a mirror or cache is: push to the registry behind it".into(),
        407 => "the proxy needs a password: add it to HTTPS_PROXY".into(),
        413 => "raise the limit for request bodies in the proxy in front of it (nginx: client_max_body_size)".into(),
        _ if pushing && detail == Some(ErrorDetail::ImmutableTag) => {
            "the tag exists and cannot be changed: push another tag".into()
        }
        _ if pushing && detail == Some(ErrorDetail::InvalidManifest) => {
            "it does not accept the manifest: check that it supports OCI images, and allows this tag".into()
        }
        429 if pushing => "its rate limit is reached: wait".into(),
        429 if with_password => format!("its rate limit is reached: wait, or {mirror}"),
        429 => format!("its rate limit is reached: wait, {authenticate}, or {mirror}"),
        501 | 505 => "it lacks a part of the OCI API: check that the name's host is a registry".into(),
        507 => "its storage is full: delete images there".into(),
        500.. => "the registry has an internal error: try again later".into(),
        _ => return None,
    })
}

#[derive(Clone, Copy)]
enum ConnectionFailure {
    ServerUsesPlainHttp,
    ServerUsesTls,
    WrongName,
    OutsideValidity,
    UntrustedCertificate,
    Dns,
    Unreachable,
}

impl ConnectionFailure {
    /// Parses the messages of the HTTP client and its TLS library, whose error types are mostly private.
    fn parse(text: &str) -> Option<ConnectionFailure> {
        const PHRASES: [(&str, ConnectionFailure); 10] = [
            ("InvalidContentType", ConnectionFailure::ServerUsesPlainHttp),
            ("invalid HTTP version", ConnectionFailure::ServerUsesTls),
            ("not valid for name", ConnectionFailure::WrongName),
            ("NotValidForName", ConnectionFailure::WrongName),
            ("certificate expired", ConnectionFailure::OutsideValidity),
            ("not valid yet", ConnectionFailure::OutsideValidity),
            ("invalid peer certificate", ConnectionFailure::UntrustedCertificate),
            ("dns error", ConnectionFailure::Dns),
            ("tcp connect error", ConnectionFailure::Unreachable),
            ("timed out", ConnectionFailure::Unreachable),
        ];
        PHRASES.into_iter().find_map(|(phrase, failure)| text.contains(phrase).then_some(failure))
    }
}

fn advice_for_connection(registry: &str, cause: &str) -> Option<String> {
    Some(match ConnectionFailure::parse(cause)? {
        ConnectionFailure::ServerUsesPlainHttp => format!(
            "it seems to use plain HTTP: to allow unencrypted access, pass --insecure-registry {registry} (for a cluster: to skiff server and agent, or skiff up)"
        ),
        ConnectionFailure::ServerUsesTls => tls_advice(registry),
        ConnectionFailure::WrongName => {
            "use a name that its certificate covers, or reissue the certificate with this name as a subjectAltName"
                .into()
        }
        ConnectionFailure::OutsideValidity => "renew its certificate, or set this machine's clock".into(),
        ConnectionFailure::UntrustedCertificate => format!(
            "its certificate is not signed by a trusted CA: {}; for a public CA, install ca-certificates",
            trust_advice(registry)
        ),
        ConnectionFailure::Dns => "check the registry's name, and this machine's name servers".into(),
        ConnectionFailure::Unreachable => {
            "check that it is running and reachable from this machine (set HTTPS_PROXY to use a proxy)".into()
        }
    })
}

fn tls_advice(registry: &str) -> String {
    format!("it seems to use TLS: remove --insecure-registry for it, and {}", trust_advice(registry))
}

fn trust_advice(registry: &str) -> String {
    format!(
        "put its CA certificate (PEM; its own certificate if self-signed) at {REGISTRIES_DIR}/{registry}/ca.crt, or pass --registry-ca {registry}=FILE"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::transport::Request;
    use skiff_tls::http::{AddressFilter, Client};
    use skiff_tls::trust::ServerTrust;
    use std::sync::Arc;
    use std::time::Duration;

    fn assert_advice(advice: Option<String>, expected: &str) {
        assert!(
            advice.as_ref().map_or(expected.is_empty(), |advice| !expected.is_empty() && advice.contains(expected)),
            "{expected}: {advice:?}"
        );
    }

    #[test]
    fn advises_on_connection_errors() {
        for (cause, expected) in [
            ("received corrupt message of type InvalidContentType", "--insecure-registry r:5000"),
            ("invalid peer certificate: Other(OtherError(CaUsedAsEndEntity))", "--registry-ca r:5000=FILE"),
            ("invalid peer certificate: UnknownIssuer", "/etc/skiff/registries/r:5000/ca.crt"),
            ("invalid HTTP version parsed", "use TLS"),
            ("dns error: failed to lookup address information", "name servers"),
            ("tcp connect error: Connection refused", "that it is running"),
            ("something new", ""),
        ] {
            assert_advice(advice_for_connection("r:5000", cause), expected);
        }
    }

    #[tokio::test]
    async fn a_blocked_name_gets_no_advice_about_name_servers() {
        let block: AddressFilter =
            Arc::new(|_, _| Err(BlockedName { name: "x.invalid".into(), reason: "it is on this machine" }.into()));
        let client = Client::new(ServerTrust::Anyone, Duration::from_secs(60), Some(block));
        let request = Request::new(hyper::Method::GET, &"http://localhost/".parse().unwrap());
        let error = request.send(&client).await.err().unwrap();

        let message = explain(Attempt { registry: "x.invalid", with_password: false, pushing: false }, &error.into());
        assert!(message.ends_with("x.invalid is blocked: it is on this machine"), "{message}");
    }

    #[test]
    fn advises_on_error_statuses() {
        let pull = Attempt { registry: "r", with_password: false, pushing: false };
        let check = |attempt, status, cause: &str, expected: &str| {
            assert_advice(advice_for_status(attempt, status, cause), expected)
        };
        check(pull, 400, "plain HTTP at an HTTPS port", "use TLS");
        check(pull, 400, "", "");
        check(pull, 401, "", "imagePullSecrets");
        check(Attempt { pushing: true, ..pull }, 401, "", "to Docker's config.json");
        check(Attempt { with_password: true, ..pull }, 403, "", "password is wrong");
        check(pull, 404, "MANIFEST_UNKNOWN", "no such tag");
        check(pull, 404, "NAME_UNKNOWN", "no such repository");
        check(pull, 404, "BLOB_UNKNOWN", "push it again");
        check(pull, 429, "", "/etc/skiff/registries/r/mirrors");
        check(pull, 503, "", "later");

        let push = Attempt { pushing: true, ..pull };
        check(push, 405, "UNSUPPORTED", "read-only");
        check(push, 413, "", "client_max_body_size");
        check(push, 400, "TAG_INVALID: the repository is immutable", "another tag");
        check(push, 400, "MANIFEST_INVALID", "OCI images");
    }
}
