//! CA rotation steps as pure values: the trust bundle and issuer of each step, and which members have yet to apply it.
//!
//! No certificate may be used before every member trusts its CA, and no CA may be dropped while its certificates are in
//! use. Hence there are three steps, and each starts only after all members have applied the previous one.

use serde::{Deserialize, Serialize};
use skiff_identity::{hash, split_certificates, trust_fingerprint};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Both CAs are trusted; the old one issues.
    Trust,
    /// Both CAs are trusted; the new one issues, and all certificates are reissued.
    Issue,
    /// Only the new CA is trusted.
    Finish,
}

impl Step {
    pub fn as_str(self) -> &'static str {
        match self {
            Step::Trust => "trust",
            Step::Issue => "issue",
            Step::Finish => "finish",
        }
    }

    pub fn parse(name: &str) -> Option<Step> {
        [Step::Trust, Step::Issue, Step::Finish].into_iter().find(|step| step.as_str() == name)
    }
}

/// The state of a CA rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub step: Step,
    /// Certificates, PEM.
    pub old: String,
    pub new: String,
    /// The new CA's key as PEM, retained until all certificates are reissued.
    pub new_key: Option<String>,
}

impl Rotation {
    /// Returns the certificates trusted at this step, with the issuer first.
    pub fn bundle(&self) -> String {
        let text = match self.step {
            Step::Trust => [&self.old, &self.new].map(String::as_str).concat(),
            Step::Issue => [&self.new, &self.old].map(String::as_str).concat(),
            Step::Finish => self.new.clone(),
        };
        split_certificates(&text).concat()
    }

    /// Returns the issuer's certificate. COMPAT(0.1): those versions stored the entire bundle.
    pub fn issuer(&self) -> String {
        let text = match self.step {
            Step::Trust => &self.old,
            Step::Issue | Step::Finish => &self.new,
        };
        split_certificates(text).into_iter().next().unwrap_or_default()
    }

    /// Returns the issuing key, or `None` if the servers already have it.
    pub fn issuing_key(&self) -> Option<&str> {
        match self.step {
            Step::Trust | Step::Finish => None,
            Step::Issue => self.new_key.as_deref(),
        }
    }

    /// Returns the state that a member reports after applying this step.
    pub fn stance(&self) -> String {
        // Only a certificate's issuer matters here.
        trust_fingerprint(&self.bundle(), &self.issuer().repeat(2))
    }

    /// Returns the next state if `requested` is the next step.
    pub fn next(&self, requested: Step) -> Option<Rotation> {
        let new_key = match (self.step, requested) {
            (Step::Trust, Step::Issue) => self.new_key.clone(),
            (Step::Issue, Step::Finish) => None,
            _ => return None,
        };
        Some(Rotation { step: requested, new_key, ..self.clone() })
    }

    /// Returns short hashes of the old and new CA, for display.
    pub fn names(&self) -> (String, String) {
        let short_hash = |pem: &str| hash(pem).map_or_else(|error| error.to_string(), |digest| digest[..16].to_owned());
        (short_hash(&self.old), short_hash(&self.new))
    }
}

/// Describes the servers, nodes and ConfigMaps that have not applied a step. Each input pairs a name with its reported
/// state, if known. The next step may start when the result is empty.
pub fn waiting(
    expected: &str,
    servers: &[(String, Option<String>)],
    nodes: &[(String, Option<String>)],
    bundle: &str,
    config_maps: &[(String, Option<String>)],
) -> Vec<String> {
    let is_behind = |reported: &Option<String>| reported.as_deref() != Some(expected);
    let servers = servers.iter().filter(|(_, reported)| is_behind(reported));
    let servers = servers.map(|(name, _)| format!("server {name} (start it, or remove it: skiff member rm {name})"));

    let nodes = nodes.iter().filter(|(_, reported)| is_behind(reported));
    let nodes =
        nodes.map(|(name, _)| format!("node {name} (start its agent, or remove it: kubectl delete node {name})"));

    // A missing ConfigMap will be created from the current bundle.
    let config_maps = config_maps.iter().filter(|(_, ca)| ca.as_deref().is_some_and(|ca| ca != bundle));
    let config_maps =
        config_maps.map(|(namespace, _)| format!("the ConfigMap kube-root-ca.crt in the namespace {namespace}"));
    servers.chain(nodes).chain(config_maps).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_identity::{Ca, Subject};

    #[test]
    fn each_step_follows_the_one_before() {
        let old = Ca::generate().unwrap();
        let new = Ca::generate().unwrap();
        let started = Rotation {
            step: Step::Trust,
            old: old.certificate().into(),
            new: new.certificate().into(),
            new_key: Some(new.pair().key.clone()),
        };

        assert_eq!(started.next(Step::Trust), None);
        assert_eq!(started.next(Step::Finish), None, "no server presents the new CA yet");

        let issuing = started.next(Step::Issue).unwrap();
        assert_eq!((issuing.next(Step::Trust), issuing.next(Step::Issue)), (None, None));

        let finished = issuing.next(Step::Finish).unwrap();
        assert_eq!(finished.new_key, None, "the key does not stay in the store");

        let leaf = |ca: &Ca| ca.issue(&Subject::Node { name: "n".into() }).unwrap().certificate;
        for (rotation, trusted, issuer) in [(&started, 2, &old), (&issuing, 2, &new), (&finished, 1, &new)] {
            assert_eq!(split_certificates(&rotation.bundle()).len(), trusted);
            assert_eq!(
                split_certificates(&rotation.bundle())[0],
                split_certificates(issuer.certificate())[0],
                "the issuing CA comes first"
            );
            assert_eq!(rotation.stance(), trust_fingerprint(&rotation.bundle(), &leaf(issuer)));
        }

        for step in [Step::Trust, Step::Issue, Step::Finish] {
            assert_eq!(Step::parse(step.as_str()), Some(step));
        }
    }

    #[test]
    fn waits_for_lagging_and_unreachable_members() {
        let member = |name: &str, state: Option<&str>| (name.to_owned(), state.map(str::to_owned));
        let check = |servers: &[_], nodes: &[_], maps: &[_], expected: &[&str]| {
            let waiting = waiting("here", servers, nodes, "pem", maps);
            assert_eq!(waiting.len(), expected.len(), "{waiting:?}");
            assert!(waiting.iter().zip(expected).all(|(w, e)| w.starts_with(e)), "{waiting:?}");
        };

        let current = Some("here");
        check(&[member("s1", current)], &[member("a1", current)], &[member("default", Some("pem"))], &[]);
        check(&[member("s1", current), member("s2", None)], &[], &[], &["server s2 "]);
        check(
            &[member("s1", Some("there"))],
            &[member("a1", None), member("a2", current)],
            &[],
            &["server s1 ", "node a1 "],
        );
        check(
            &[],
            &[],
            &[member("new", None), member("default", Some("old"))],
            &["the ConfigMap kube-root-ca.crt in the namespace default"],
        );
    }
}
