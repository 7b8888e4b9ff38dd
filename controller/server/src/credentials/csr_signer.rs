//! CertificateSigningRequest controller: signs approved requests for the `kubernetes.io/` signers with the cluster CA,
//! and deletes old requests.
//!
//! Source of the rules: Kubernetes documentation, "Certificates and Certificate Signing Requests", "Kubernetes
//! signers". A CSR cannot make its holder a node or server: those join with a token and are identified by their keys. A
//! joined node may only get another certificate for its existing key. This API would reject any other node certificate,
//! but aggregated API servers and pods that trust the CA would accept it.

use crate::credentials::ca::ClusterCa;
use crate::credentials::cert_check;
use crate::state::Leader;
use crate::state::features::Credentials;
use jiff::{SignedDuration, Timestamp};
use skiff_api::kinds;
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, UserInfo};
use skiff_daemon::tasks::TaskResult;
use skiff_identity::CsrSubject;
use skiff_json::{Value, json};
use skiff_types::{base64, meta};
use skiff_view::{Changes, Key};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

const GROUP: &str = "certificates.k8s.io";
const PLURAL: &str = "certificatesigningrequests";
const CLIENTS: &str = "kubernetes.io/kube-apiserver-client";
const KUBELETS: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const SERVING: &str = "kubernetes.io/kubelet-serving";
/// The prefix of node user names.
const NODE: &str = "system:node:";
const NO_NODE: &str =
    "subject organization is not system:nodes, or subject common name does not begin with system:node:";
/// Privileged groups that a client CSR may not claim.
const RESERVED_GROUPS: [&str; 3] = ["system:masters", "system:nodes", "system:skiff-servers"];

/// The maximum and default certificate lifetime.
const MAX_LIFETIME: SignedDuration = SignedDuration::from_hours(365 * 24);
/// Retention of processed requests and of pending ones.
const PROCESSED_TTL: SignedDuration = SignedDuration::from_hours(1);
const PENDING_TTL: SignedDuration = SignedDuration::from_hours(24);
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The action to take for a request.
#[derive(Debug, PartialEq)]
enum CsrAction {
    Nothing,
    Sign { request: String, usages: Vec<String>, lifetime: SignedDuration },
    Reject(String),
    Delete,
}

/// Runs while this server leads.
pub async fn run(Leader { server, leading, .. }: Leader<Credentials>) -> TaskResult {
    let user = UserInfo::service_account("kube-system", "certificate-controller", "");
    let client = leading.api.client(user).with_manager("kube-controller-manager").fenced(leading.term);
    let mut changes = leading.changes.subscribe();
    let all_requests = || {
        let view = leading.view.read();
        let requests = view
            .identities_in("")
            .filter(|identity| identity.resource.plural == PLURAL && identity.resource.group == GROUP);
        requests.map(|identity| Key::clone(&identity.key)).collect::<BTreeSet<_>>()
    };
    let mut due = all_requests();
    let mut resync_at = Instant::now() + RESYNC_INTERVAL;

    loop {
        for key in std::mem::take(&mut due) {
            let key_of = |node: &str| cert_check::claimed_key(&leading.view.read(), node);
            let failure = reconcile(&client, &server.cluster_ca, &key.name, &key_of).await.err();
            skiff_manager::report_write(&key, failure.as_ref());

            match failure {
                Some(status) if skiff_manager::is_rejection(&status) && status.code != 404 => {
                    tracing::warn!(request = key.name, "cannot process a CertificateSigningRequest: {status}");
                }
                Some(_) => resync_at = resync_at.min(Instant::now() + RETRY_INTERVAL),
                None => {}
            }
        }

        tokio::select! {
            update = changes.recv() => match update {
                Ok(Changes::These(update)) => {
                    let requests = update.iter().filter(|change| change.resource.plural == PLURAL && !change.gone);
                    due = requests.map(|change| change.key.clone()).collect();
                }
                Ok(Changes::Everything) | Err(RecvError::Lagged(_)) => due = all_requests(),
                Err(RecvError::Closed) => return Ok(()),
            },
            () = tokio::time::sleep_until(resync_at) => {
                due = all_requests();
                resync_at = Instant::now() + RESYNC_INTERVAL;
            }
        }
    }
}

/// Looks up the key hash of a node.
type KeyOf<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

async fn reconcile(client: &Client, cluster_ca: &ClusterCa, name: &str, key_of: KeyOf<'_>) -> Result<(), Status> {
    let Some(kind) = kinds::by_resource(GROUP, "v1", PLURAL) else { return Ok(()) };
    let Some(mut object) = client.find(&kind, "", name).await? else { return Ok(()) };

    let signed = match next(&object, Timestamp::now(), key_of) {
        CsrAction::Nothing => return Ok(()),
        CsrAction::Delete => return client.delete(&kind, "", name, &DeleteOptions::default()).await.map(drop),
        CsrAction::Reject(reason) => Err(reason),
        CsrAction::Sign { request, usages, lifetime } => {
            cluster_ca.ca().sign_csr(&request, &usages, lifetime).map_err(|error| error.to_string())
        }
    };

    match signed {
        Ok(certificate) => object["status"]["certificate"] = base64::encode(certificate.as_bytes()).into(),
        Err(reason) => {
            let failed =
                json!({"type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": reason});
            if let Some(conditions) = object["status"]["conditions"].as_array_mut() {
                conditions.push(failed);
            }
        }
    }

    client.update_status(&kind, "", object).await.map(drop)
}

/// Decides the next action for a request.
fn next(object: &Value, now: Timestamp, key_of: KeyOf<'_>) -> CsrAction {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    let has_condition =
        |kind: &str| conditions.iter().any(|condition| condition["type"] == kind && condition["status"] != "False");
    let has_certificate = !meta::str_at(object, &["status", "certificate"]).is_empty();
    let is_processed = has_certificate || has_condition("Denied") || has_condition("Failed");

    let age = meta::creation_timestamp(object).map_or(SignedDuration::ZERO, |created| now.duration_since(created));
    let ttl = if is_processed || has_condition("Approved") { PROCESSED_TTL } else { PENDING_TTL };
    if age > ttl {
        return CsrAction::Delete;
    }
    if is_processed || !has_condition("Approved") {
        return CsrAction::Nothing;
    }

    let usages: Vec<String> =
        meta::list_at(object, &["spec", "usages"]).iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let request = base64::decode(meta::str_at(object, &["spec", "request"])).unwrap_or_default();
    let request = String::from_utf8_lossy(&request).into_owned();
    let rejection = match (CsrSubject::of(&request), meta::str_at(object, &["spec", "signerName"])) {
        (_, signer) if ![CLIENTS, KUBELETS, SERVING].contains(&signer) => return CsrAction::Nothing,
        (Err(error), _) => Some(error.to_string()),
        (Ok(requester), CLIENTS) => validate_client(&requester, &usages),
        (Ok(requester), KUBELETS) => validate_node(&requester, &usages).or_else(|| {
            let node = requester.name.strip_prefix(NODE).unwrap_or_default();
            let is_node_key =
                key_of(node).is_some_and(|key| skiff_identity::request_key_hash(&request).ok() == Some(key));
            (!is_node_key).then(|| {
                format!("the cluster has no node {node:?} with this key, and a CSR cannot add a node: join it with a token (skiff token create)")
            })
        }),
        (Ok(requester), _) => validate_serving(&requester, &usages),
    };

    let lifetime = meta::i64_at(object, &["spec", "expirationSeconds"]).map_or(MAX_LIFETIME, SignedDuration::from_secs);
    match rejection {
        Some(reason) => CsrAction::Reject(reason),
        None => CsrAction::Sign { request, usages, lifetime: lifetime.min(MAX_LIFETIME) },
    }
}

/// Whether `usages` includes `required` and otherwise only the permitted companions.
fn are_valid_usages(usages: &[String], required: &str) -> bool {
    let is_allowed_usage =
        |usage: &String| usage == required || usage == "digital signature" || usage == "key encipherment";
    usages.iter().any(|usage| usage == required) && usages.iter().all(is_allowed_usage)
}

fn validate_client(requester: &CsrSubject, usages: &[String]) -> Option<String> {
    if !are_valid_usages(usages, "client auth") {
        return Some(
            "usages did not match [client auth], with digital signature and key encipherment allowed beside it".into(),
        );
    }
    if requester.name.is_empty() {
        return Some("the request has no user name: its subject needs a common name".into());
    }
    let reserved = requester.organizations.iter().find(|group| RESERVED_GROUPS.contains(&group.as_str()));
    reserved.map(|reserved| format!("the organization {reserved:?} cannot be requested"))
}

fn is_node_subject(requester: &CsrSubject) -> bool {
    requester.organizations == ["system:nodes"] && requester.name.starts_with(NODE)
}

fn validate_node(requester: &CsrSubject, usages: &[String]) -> Option<String> {
    let reason = match () {
        () if !are_valid_usages(usages, "client auth") => {
            "usages did not match [client auth], with digital signature and key encipherment allowed beside it"
        }
        () if !is_node_subject(requester) => NO_NODE,
        () if requester.has_alt_names => "subjectAltNames are not allowed",
        () => return None,
    };
    Some(reason.into())
}

fn validate_serving(requester: &CsrSubject, usages: &[String]) -> Option<String> {
    let reason = match () {
        () if !are_valid_usages(usages, "server auth") => {
            "usages did not match [server auth], with digital signature and key encipherment allowed beside it"
        }
        () if !is_node_subject(requester) => NO_NODE,
        () if !requester.has_alt_names => "the request must name a host or an IP address in subjectAltName",
        () => return None,
    };
    Some(reason.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    fn csr_pem(name: &str, group: &str, hosts: &[&str]) -> String {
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
    fn signs_only_permitted_requests() {
        skiff_identity::install_crypto();
        let now = "2026-01-01T00:10:00Z".parse().unwrap();
        let node_csr = csr_pem("system:node:n", "system:nodes", &[]);
        let key = skiff_identity::request_key_hash(&node_csr).ok();
        let key_of = |node: &str| key.clone().filter(|_| node == "n");

        let check = |case: &str, object: Value, expected: &str| {
            let found = match next(&object, now, &key_of) {
                CsrAction::Sign { lifetime, .. } => format!("signed for {} s", lifetime.as_secs()),
                CsrAction::Reject(reason) => reason,
                other => format!("{other:?}"),
            };
            assert!(found.contains(expected), "{case}: {found}");
        };

        let ann = csr_pem("ann", "devs", &[]);
        let client = ["client auth"].as_slice();
        check("not approved", object(&ann, CLIENTS, client, &[]), "Nothing");
        check("approved", object(&ann, CLIENTS, client, &["Approved"]), "signed for 7200 s");
        check("approved and denied", object(&ann, CLIENTS, client, &["Approved", "Denied"]), "Nothing");
        check("another signer", object(&ann, "example.com/x", client, &["Approved"]), "Nothing");
        check("server usage", object(&ann, CLIENTS, &["server auth"], &["Approved"]), "usages did not match");
        check("a node's own key", object(&node_csr, KUBELETS, client, &["Approved"]), "signed");

        for (case, name, group, hosts, expected) in [
            ("another key", "system:node:n", "system:nodes", [].as_slice(), "no node \"n\" with this key"),
            ("a node that never joined", "system:node:m", "system:nodes", &[], "skiff token create"),
            ("a user", "ann", "devs", &[], "subject organization"),
            ("a host", "system:node:n", "system:nodes", &["n"], "subjectAltNames are not allowed"),
        ] {
            check(case, object(&csr_pem(name, group, hosts), KUBELETS, client, &["Approved"]), expected);
        }

        let two_groups =
            CsrSubject { name: "ann".into(), organizations: vec!["devs".into(), "ops".into()], ..Default::default() };
        assert_eq!(validate_client(&two_groups, &["client auth".into()]), None);

        for group in RESERVED_GROUPS {
            check(group, object(&csr_pem("ann", group, &[]), CLIENTS, client, &["Approved"]), "cannot be requested");
        }

        check("a malformed request", object("x", CLIENTS, client, &["Approved"]), "certificate");
        let serving = ["server auth", "digital signature"].as_slice();
        let node = |hosts: &[&str]| csr_pem("system:node:n", "system:nodes", hosts);
        check("a node's serving certificate", object(&node(&["n"]), SERVING, serving, &["Approved"]), "signed");
        check(
            "a serving certificate without hosts",
            object(&node(&[]), SERVING, serving, &["Approved"]),
            "an IP address in subjectAltName",
        );
        check(
            "a serving certificate for a user",
            object(&ann, SERVING, serving, &["Approved"]),
            "subject organization",
        );
    }

    #[test]
    fn deletes_expired_requests() {
        let check = |conditions: &[&str], minutes: i64, expected: bool| {
            let now = "2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_mins(minutes);
            let found = next(&object("", "example.com/x", &[], conditions), now, &|_| None);
            assert_eq!(found == CsrAction::Delete, expected, "{conditions:?} after {minutes} min");
        };

        check(&[], 23 * 60, false);
        check(&[], 25 * 60, true);
        check(&["Denied"], 59, false);
        check(&["Denied"], 61, true);
        check(&["Approved"], 61, true);
    }
}
