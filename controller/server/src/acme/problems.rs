//! The errors of an ACME server that a retry cannot fix, with the setting to change (RFC 8555, section 6.7).

use instant_acme::{Error, Problem};

/// The ACME server's response that has caused an error.
pub fn behind(error: &anyhow::Error) -> Option<&Problem> {
    match error.downcast_ref()? {
        Error::Api(problem) => Some(problem),
        _ => None,
    }
}

/// The next step, or `None` if the problem can pass by itself.
pub fn final_advice(problem: &Problem) -> Option<&'static str> {
    let kind = problem.r#type.as_deref()?.strip_prefix("urn:ietf:params:acme:error:")?;
    let detail = problem.detail.as_deref().unwrap_or_default();

    Some(match kind {
        "rejectedIdentifier" | "unsupportedIdentifier" | "badCSR" => "list only public host names, at most 100",
        "caa" => "allow this CA in the domain's CAA records",
        "invalidContact" | "unsupportedContact" => "correct or remove email in the ConfigMap kube-system/skiff-acme",
        "externalAccountRequired" => "set directory in the ConfigMap kube-system/skiff-acme to a CA with open accounts",
        "accountDoesNotExist" => "delete the Secret kube-system/skiff-acme-accounts to get a new account",
        "unauthorized" if detail.contains("deactivated") => {
            "delete the Secret kube-system/skiff-acme-accounts to get a new account"
        }
        "userActionRequired" => "follow the CA's instructions",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context as _;

    #[test]
    fn a_problem_that_cannot_pass_names_its_setting() {
        for (kind, expect) in [
            ("rejectedIdentifier", Some("host names")),
            ("invalidContact", Some("email")),
            ("accountDoesNotExist", Some("skiff-acme-accounts")),
            ("unauthorized", None),
            ("rateLimited", None),
            ("serverInternal", None),
        ] {
            let kind = Some(format!("urn:ietf:params:acme:error:{kind}"));
            let problem = Problem { r#type: kind, detail: None, status: None, subproblems: Vec::new() };
            let error = Err::<(), _>(Error::Api(problem)).context("ordering").unwrap_err();

            let advice = final_advice(behind(&error).unwrap());
            assert_eq!(advice.is_some(), expect.is_some(), "{error:#}");
            assert!(advice.unwrap_or_default().contains(expect.unwrap_or_default()), "{error:#}");
        }
    }
}
