//! Certificates for those who ask by a CertificateSigningRequest, once somebody has approved that: the cluster's authority is the signer of the names below
//! `kubernetes.io/`. And requests that are over go.
//!
//! Source of the rules: Kubernetes documentation, "Certificates and Certificate Signing Requests", "Kubernetes signers". This cluster gives no certificate by which its holder
//! would become a node or a server: those join with a token, and are known by their keys. Only a node that has joined may have another one for its own key. This API would refuse
//! any other anyway; but servers behind APIServices and pods that know the authority would take its holder for the node.

use super::Shared;
use super::authority::Authority;
use super::standing;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use skiff_api::status::Status;
use skiff_api::{base64, kinds, meta};
use skiff_apiserver::{Client, DeleteOptions, UserInfo};
use skiff_identity::Asker;
use skiff_manager::Leading;
use skiff_view::{Changes, Key};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;

const GROUP: &str = "certificates.k8s.io";
const PLURAL: &str = "certificatesigningrequests";
const CLIENTS: &str = "kubernetes.io/kube-apiserver-client";
const KUBELETS: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const SERVING: &str = "kubernetes.io/kubelet-serving";
/// How nodes' users begin.
const NODE: &str = "system:node:";
const NO_NODE: &str =
    "subject organization is not system:nodes, or subject common name does not begin with system:node:";
/// What makes its holder more than a user.
const KEPT: [&str; 3] = ["system:masters", "system:nodes", "system:skiff-servers"];

/// The longest life of a certificate, and the one of those who ask for none.
const LIFE_MAX: SignedDuration = SignedDuration::from_hours(365 * 24);
/// How long a request stays that was answered, and one that nobody answers.
const ANSWERED: SignedDuration = SignedDuration::from_hours(1);
const PENDING: SignedDuration = SignedDuration::from_hours(24);
/// How often all are looked at: also after a write that failed.
const LOOK: Duration = Duration::from_secs(60);

/// What is to be done with a request.
#[derive(Debug, PartialEq)]
enum Step {
    Nothing,
    Sign { request: String, usages: Vec<String>, life: SignedDuration },
    Refuse(String),
    Forget,
}

/// Runs while this server leads.
pub async fn run(leading: Leading, shared: Arc<Shared>) {
    let user = UserInfo::service_account("kube-system", "certificate-controller", "");
    let client = leading.api.client(user).with_manager("kube-controller-manager").fenced(leading.term);
    let mut changes = leading.changes.subscribe();
    let everything = || {
        let view = leading.view.read();
        let all = view.identities_in("").filter(|one| one.resource.plural == PLURAL && one.resource.group == GROUP);
        all.map(|one| Key::clone(&one.key)).collect::<BTreeSet<_>>()
    };
    let mut due = everything();
    loop {
        for key in std::mem::take(&mut due) {
            let key_of = |node: &str| standing::claimed_key(&leading.view.read(), node);
            if let Err(status) = look(&client, &shared.authority, &key.name, &key_of).await {
                tracing::warn!(
                    request = key.name,
                    "answering a request for a certificate, trying again within a minute: {}",
                    status.message
                );
            }
        }
        tokio::select! {
            news = changes.recv() => match news {
                Ok(Changes::These(news)) => {
                    let ours = news.iter().filter(|change| change.resource.plural == PLURAL && !change.gone);
                    due = ours.map(|change| change.key.clone()).collect();
                }
                Ok(Changes::Everything) | Err(RecvError::Lagged(_)) => due = everything(),
                Err(RecvError::Closed) => return,
            },
            () = tokio::time::sleep(LOOK) => due = everything(),
        }
    }
}

/// By which key a node is known.
type KeyOf<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

async fn look(client: &Client, authority: &Authority, name: &str, key_of: KeyOf<'_>) -> Result<(), Status> {
    let Some(kind) = kinds::by_resource(GROUP, "v1", PLURAL) else { return Ok(()) };
    let Some(mut object) = client.find(&kind, "", name).await? else { return Ok(()) };
    let signed = match next(&object, Timestamp::now(), key_of) {
        Step::Nothing => return Ok(()),
        Step::Forget => return client.delete(&kind, "", name, &DeleteOptions::default()).await.map(drop),
        Step::Refuse(why) => Err(why),
        Step::Sign { request, usages, life } => {
            authority.ca().sign_as_asked(&request, &usages, life).map_err(|error| error.to_string())
        }
    };
    match signed {
        Ok(certificate) => object["status"]["certificate"] = base64::encode(certificate.as_bytes()).into(),
        Err(why) => {
            let failed =
                json!({"type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": why});
            if let Some(conditions) = object["status"]["conditions"].as_array_mut() {
                conditions.push(failed);
            }
        }
    }
    client.update_status(&kind, "", object).await.map(drop)
}

/// What a request needs now.
fn next(object: &Value, now: Timestamp, key_of: KeyOf<'_>) -> Step {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    let is = |kind: &str| conditions.iter().any(|one| one["type"] == kind && one["status"] != "False");
    let has_certificate = !meta::str_at(object, &["status", "certificate"]).is_empty();
    let is_answered = has_certificate || is("Denied") || is("Failed");
    let age = meta::creation_timestamp(object).map_or(SignedDuration::ZERO, |made| now.duration_since(made));
    if age > if is_answered || is("Approved") { ANSWERED } else { PENDING } {
        return Step::Forget;
    }
    if is_answered || !is("Approved") {
        return Step::Nothing;
    }
    let usages: Vec<String> =
        meta::list_at(object, &["spec", "usages"]).iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let request = base64::decode(meta::str_at(object, &["spec", "request"])).unwrap_or_default();
    let request = String::from_utf8_lossy(&request).into_owned();
    let refusal = match (Asker::of(&request), meta::str_at(object, &["spec", "signerName"])) {
        (_, signer) if ![CLIENTS, KUBELETS, SERVING].contains(&signer) => return Step::Nothing,
        (Err(error), _) => Some(error.to_string()),
        (Ok(asker), CLIENTS) => refusal_of_client(&asker, &usages),
        (Ok(asker), KUBELETS) => refusal_of_node(&asker, &usages).or_else(|| {
            let node = asker.name.strip_prefix(NODE).unwrap_or_default();
            let is_its_own = key_of(node).is_some_and(|key| skiff_identity::request_key_hash(&request).ok() == Some(key));
            (!is_its_own).then(|| {
                format!("the cluster has no node {node:?} with this key, and nobody becomes a node by a request: join it with a token (skiff token create)")
            })
        }),
        (Ok(asker), _) => refusal_of_serving(&asker, &usages),
    };
    let life = meta::i64_at(object, &["spec", "expirationSeconds"]).map_or(LIFE_MAX, SignedDuration::from_secs);
    match refusal {
        Some(why) => Step::Refuse(why),
        None => Step::Sign { request, usages, life: life.min(LIFE_MAX) },
    }
}

/// Whether there is one usage that is `needed`, and no other than those that go with it.
fn are_for(usages: &[String], needed: &str) -> bool {
    let goes_along = |usage: &String| usage == needed || usage == "digital signature" || usage == "key encipherment";
    usages.iter().any(|usage| usage == needed) && usages.iter().all(goes_along)
}

fn refusal_of_client(asker: &Asker, usages: &[String]) -> Option<String> {
    if !are_for(usages, "client auth") {
        return Some(
            "usages did not match [client auth], with digital signature and key encipherment allowed beside it".into(),
        );
    }
    if asker.name.is_empty() {
        return Some("the request names nobody: its subject needs a common name, which is the user's".into());
    }
    let kept = asker.organizations.iter().find(|one| KEPT.contains(&one.as_str()));
    kept.map(|kept| format!("the organization {kept:?} is not given by request"))
}

fn is_of_node(asker: &Asker) -> bool {
    asker.organizations == ["system:nodes"] && asker.name.starts_with(NODE)
}

fn refusal_of_node(asker: &Asker, usages: &[String]) -> Option<String> {
    let why = match () {
        () if !are_for(usages, "client auth") => {
            "usages did not match [client auth], with digital signature and key encipherment allowed beside it"
        }
        () if !is_of_node(asker) => NO_NODE,
        () if asker.is_addressed => "subjectAltNames are not allowed",
        () => return None,
    };
    Some(why.into())
}

fn refusal_of_serving(asker: &Asker, usages: &[String]) -> Option<String> {
    let why = match () {
        () if !are_for(usages, "server auth") => {
            "usages did not match [server auth], with digital signature and key encipherment allowed beside it"
        }
        () if !is_of_node(asker) => NO_NODE,
        () if !asker.is_addressed => "DNS or IP subjectAltName is required",
        () => return None,
    };
    Some(why.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    fn asks(name: &str, group: &str, hosts: &[&str]) -> String {
        let mut params =
            CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>()).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        if !group.is_empty() {
            params.distinguished_name.push(DnType::OrganizationName, group);
        }
        params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    }

    fn object(request: &str, signer: &str, usages: &[&str], conditions: &[&str]) -> Value {
        let conditions: Vec<_> = conditions.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
        json!({"metadata": {"name": "r", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"request": base64::encode(request.as_bytes()), "signerName": signer, "usages": usages, "expirationSeconds": 7200},
            "status": {"conditions": conditions}})
    }

    #[test]
    fn who_gets_a_certificate() {
        skiff_identity::install_crypto();
        let now = "2026-01-01T00:10:00Z".parse().unwrap();
        let joined = asks("system:node:n", "system:nodes", &[]);
        let key = skiff_identity::request_key_hash(&joined).ok();
        let key_of = |node: &str| key.clone().filter(|_| node == "n");
        let check = |what: &str, object: Value, expect: &str| {
            let found = match next(&object, now, &key_of) {
                Step::Sign { life, .. } => format!("signed for {} s", life.as_secs()),
                Step::Refuse(why) => why,
                other => format!("{other:?}"),
            };
            assert!(found.contains(expect), "{what}: {found}");
        };
        let (ann, client) = (asks("ann", "devs", &[]), ["client auth"].as_slice());
        check("nobody has approved", object(&ann, CLIENTS, client, &[]), "Nothing");
        check("approved", object(&ann, CLIENTS, client, &["Approved"]), "signed for 7200 s");
        check("and denied", object(&ann, CLIENTS, client, &["Approved", "Denied"]), "Nothing");
        check("somebody else signs", object(&ann, "example.com/x", client, &["Approved"]), "Nothing");
        check("for a server", object(&ann, CLIENTS, &["server auth"], &["Approved"]), "usages did not match");
        check("a node's own key", object(&joined, KUBELETS, client, &["Approved"]), "signed");
        for (what, name, group, hosts, expect) in [
            ("another key", "system:node:n", "system:nodes", [].as_slice(), "no node \"n\" with this key"),
            ("a node that never joined", "system:node:m", "system:nodes", &[], "skiff token create"),
            ("a user", "ann", "devs", &[], "subject organization"),
            ("a host", "system:node:n", "system:nodes", &["n"], "subjectAltNames are not allowed"),
        ] {
            check(what, object(&asks(name, group, hosts), KUBELETS, client, &["Approved"]), expect);
        }
        let both = Asker { name: "ann".into(), organizations: vec!["devs".into(), "ops".into()], ..Default::default() };
        assert_eq!(refusal_of_client(&both, &["client auth".into()]), None);
        for group in KEPT {
            check(group, object(&asks("ann", group, &[]), CLIENTS, client, &["Approved"]), "is not given by request");
        }
        check("no request at all", object("x", CLIENTS, client, &["Approved"]), "certificate");
        let serving = ["server auth", "digital signature"].as_slice();
        let node = |hosts: &[&str]| asks("system:node:n", "system:nodes", hosts);
        check("a node's server", object(&node(&["n"]), SERVING, serving, &["Approved"]), "signed");
        check("of no host", object(&node(&[]), SERVING, serving, &["Approved"]), "subjectAltName is required");
        check("not a node's", object(&ann, SERVING, serving, &["Approved"]), "subject organization");
    }

    #[test]
    fn what_is_over_goes() {
        let check = |conditions: &[&str], minutes: i64, expect: bool| {
            let now = "2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_mins(minutes);
            let found = next(&object("", "example.com/x", &[], conditions), now, &|_| None);
            assert_eq!(found == Step::Forget, expect, "{conditions:?} after {minutes} min");
        };
        check(&[], 23 * 60, false);
        check(&[], 25 * 60, true);
        check(&["Denied"], 59, false);
        check(&["Denied"], 61, true);
        check(&["Approved"], 61, true);
    }
}
