//! What went wrong with a registry, in words that say what to do: who reads them in a pod's events has nothing else to go by.

use super::distribution::Fault;
use super::hosts::REGISTRIES_DIR;

/// What was tried.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// `host` or `host:port`.
    pub registry: &'a str,
    pub with_password: bool,
    pub pushing: bool,
}

/// A fault with its causes, and what to do about it.
pub fn told(attempt: Attempt<'_>, fault: &Fault) -> String {
    let causes = std::iter::successors(Some(fault as &dyn std::error::Error), |error| error.source());
    let why = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
    let advice = match fault {
        Fault::Refused(status, _) => about_refusal(attempt, status.as_u16(), &why),
        Fault::Transport(_) => about_connection(attempt.registry, &why),
        _ => None,
    };
    advice.map(|advice| format!("{why}; {advice}")).unwrap_or(why)
}

fn about_refusal(attempt: Attempt<'_>, status: u16, why: &str) -> Option<String> {
    let Attempt { registry, with_password, pushing } = attempt;
    let sign_in = match pushing {
        true => format!("put a password for {registry} into Docker's config.json"),
        false => format!("give a password for {registry} (a pod: imagePullSecrets; a command: Docker's config.json)"),
    };
    let mirror = format!("name a mirror in {REGISTRIES_DIR}/{registry}/mirrors");
    Some(match status {
        400 if why.contains("HTTPS") => speaks_tls(registry),
        401 | 403 if with_password => {
            "the password is wrong, has ended, or gives no right to this repository: check it, and the name".into()
        }
        401 | 403 => format!("the repository is private, or there is none of that name: check the name, or {sign_in}"),
        404 if why.contains("BLOB_UNKNOWN") => "the registry has lost a part of the image: push it again".into(),
        404 if pushing || why.contains("NAME_UNKNOWN") => "there is no such repository: check the name".into(),
        404 => {
            "there is no such tag or digest: check the name (without a tag it means :latest), and that it was pushed"
                .into()
        }
        429 if pushing => "its rate limit is reached: wait".into(),
        429 if with_password => format!("its rate limit is reached: wait, or {mirror}"),
        429 => format!("its rate limit is reached: wait, {sign_in}, or {mirror}"),
        500.. => "the fault is the registry's: try again later".into(),
        _ => return None,
    })
}

fn about_connection(registry: &str, why: &str) -> Option<String> {
    let has = |words: &[&str]| words.iter().any(|word| why.contains(word));
    Some(if has(&["is not asked"]) {
        return None;
    } else if has(&["InvalidContentType"]) {
        format!(
            "it seems to speak plain HTTP: to trust it without encryption, give --insecure-registry {registry} (for a cluster: to skiff server and agent, or skiff up)"
        )
    } else if has(&["invalid HTTP version"]) {
        speaks_tls(registry)
    } else if has(&["not valid for name", "NotValidForName"]) {
        "call it by a name that its certificate has, or give it one with this name as a subjectAltName".into()
    } else if has(&["certificate expired", "not valid yet"]) {
        "renew its certificate, or set this machine's clock".into()
    } else if has(&["invalid peer certificate"]) {
        format!("nobody who is trusted here has signed its certificate: {}", trust(registry))
    } else if has(&["dns error"]) {
        "check the registry's name, and this machine's name servers".into()
    } else if has(&["tcp connect error", "timed out"]) {
        "check that it runs, and that this machine reaches it (HTTPS_PROXY names a proxy)".into()
    } else {
        return None;
    })
}

fn speaks_tls(registry: &str) -> String {
    format!("it seems to speak TLS: give no --insecure-registry for it, and {}", trust(registry))
}

fn trust(registry: &str) -> String {
    format!(
        "put its authority's certificate (PEM; its own, if it signs itself) at {REGISTRIES_DIR}/{registry}/ca.crt, or give --registry-ca {registry}=FILE"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn says(got: Option<String>, part: &str) {
        assert!(got.as_ref().map_or(part.is_empty(), |got| !part.is_empty() && got.contains(part)), "{part}: {got:?}");
    }

    #[test]
    fn what_to_do_about_a_connection() {
        let check = |why: &str, part: &str| says(about_connection("r:5000", why), part);
        check("received corrupt message of type InvalidContentType", "--insecure-registry r:5000");
        check("invalid peer certificate: Other(OtherError(CaUsedAsEndEntity))", "--registry-ca r:5000=FILE");
        check("invalid peer certificate: UnknownIssuer", "/etc/skiff/registries/r:5000/ca.crt");
        check("invalid HTTP version parsed", "speak TLS");
        check("dns error: failed to lookup address information", "name servers");
        check("dns error: x is not asked: it is on this machine", "");
        check("tcp connect error: Connection refused", "that it runs");
        check("something new", "");
    }

    #[test]
    fn what_to_do_about_a_refusal() {
        let pull = Attempt { registry: "r", with_password: false, pushing: false };
        let check = |attempt, status, why: &str, part: &str| says(about_refusal(attempt, status, why), part);
        check(pull, 400, "plain HTTP at an HTTPS port", "speak TLS");
        check(pull, 400, "", "");
        check(pull, 401, "", "imagePullSecrets");
        check(Attempt { pushing: true, ..pull }, 401, "", "into Docker's config.json");
        check(Attempt { with_password: true, ..pull }, 403, "", "password is wrong");
        check(pull, 404, "MANIFEST_UNKNOWN", "no such tag");
        check(pull, 404, "NAME_UNKNOWN", "no such repository");
        check(pull, 404, "BLOB_UNKNOWN", "push it again");
        check(pull, 429, "", "/etc/skiff/registries/r/mirrors");
        check(pull, 503, "", "later");
    }
}
