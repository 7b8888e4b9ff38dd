//! The `serviceaccounts/NAME/token` subresource: issues a token with audiences, an expiry and an optional bound object.

use crate::components::admission::{self, Admission, Operation};
use crate::components::auth::authenticate::default_audiences;
use crate::components::auth::node_volumes;
use crate::components::call::Call;
use crate::components::call::decode;
use crate::components::call::metadata::{self, new_uid};
use crate::components::call::options;
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::handlers::verbs::create;
use crate::storage::keys;
use crate::storage::read::Consistency;
use jiff::SignedDuration;
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_api::{apply, defaults};
use skiff_json::{Value, json};
use skiff_types::meta;

const DEFAULT_SECONDS: i64 = 3600;
const MIN_SECONDS: i64 = 600;
const MAX_SECONDS: i64 = 1 << 32;
/// Pod tokens stay valid for a year, because old clients never reload them.
const EXTENDED_SECONDS: i64 = 365 * 24 * 3600 + 7;
/// The lifetime that pods request. Only these tokens are extended.
const POD_SECONDS: i64 = 3607;

pub async fn handle(state: &State, call: &mut Call) -> Result<Reply, Status> {
    options::check(call, "CreateOptions")?;
    let kind = call.endpoint_kind()?;
    let mut request = decode::object_of(call, &kind)?;
    create::check_namespace(call, &mut request.clone())?;
    defaults::apply_defaults(&kind, &mut request);
    metadata::track_managed_fields(
        &kind,
        None,
        &mut request,
        &call.manager(),
        apply::Operation::Update,
        "token",
        state.now(),
    );
    Admission { chain: &state.admission, call, operation: Operation::Create, old: None }.review(&mut request).await?;

    let namespace = call.namespace().to_string();
    let account = state.must_read(&call.kind, &namespace, call.name(), Consistency::Linearizable).await?.decode();
    let name = meta::name(&account).to_string();
    let account_uid = meta::uid(&account).to_string();
    let seconds = validate(&request, &name, &account_uid)?;

    let bound_object = request
        .get("spec")
        .and_then(|spec| spec.get("boundObjectRef"))
        .filter(|reference| !reference.is_null())
        .cloned();
    let pod = pod_of_node(state, call, bound_object.as_ref()).await?;
    let driver_audiences = node_volumes::audiences(state, pod.as_ref().unwrap_or(&Value::Null)).await?;
    admission::node::token(&call.user, &name, &request, pod.as_ref(), &driver_audiences)?;

    let audiences = audiences(state, &request);
    let mut private_claims = json!({"namespace": namespace, "serviceaccount": {"name": name, "uid": account_uid}});
    if let Some(reference) = &bound_object {
        bind(state, &namespace, &name, reference, &mut private_claims).await?;
    }

    let now = state.now();
    let is_for_pod = private_claims.get("pod").is_some();
    let is_extended = seconds == POD_SECONDS && is_for_pod && audiences == default_audiences(&state.authenticator);
    if is_extended {
        private_claims["warnafter"] = json!(now.as_second() + seconds);
    }

    let claims = Claims {
        audiences: &audiences,
        issued_at: now.as_second(),
        expires_at: now.as_second() + if is_extended { EXTENDED_SECONDS } else { seconds },
        namespace: &namespace,
        account: &name,
        private_claims: &private_claims,
    };
    let token = claims.sign(state);

    let mut value = json!({
        "kind": "TokenRequest",
        "apiVersion": "authentication.k8s.io/v1",
        "metadata": {"name": name, "namespace": namespace, "uid": account_uid, "creationTimestamp": meta::format_time(now)},
        "spec": {"audiences": audiences, "expirationSeconds": seconds, "boundObjectRef": bound_object},
        "status": {"token": token, "expirationTimestamp": meta::format_time(now + SignedDuration::from_secs(seconds))},
    });
    if let Some(managers) = meta::at(&request, &["metadata", "managedFields"]) {
        meta::set(&mut value, "managedFields", managers.clone());
    }
    Ok(Reply::Value { code: 201, value })
}

/// Checks a TokenRequest against its service account, and returns the token's lifetime in seconds.
fn validate(request: &Value, name: &str, account_uid: &str) -> Result<i64, Status> {
    let request_name = meta::name(request);
    if !request_name.is_empty() && request_name != name {
        let error =
            FieldError::invalid("metadata.name", request_name, "must be empty or the name of the service account");
        return Err(Status::invalid("authentication.k8s.io", "TokenRequest", name, &[error]));
    }
    if ![account_uid, ""].contains(&meta::uid(request)) {
        let reason = format!("metadata.uid does not match the UID of the service account ({account_uid})");
        return Err(Status::conflict("authentication.k8s.io", "TokenRequest", name, &reason));
    }

    let seconds = meta::i64_at(request, &["spec", "expirationSeconds"]).unwrap_or(DEFAULT_SECONDS);
    if let Some(detail) = duration_error(seconds) {
        let error = FieldError::invalid("spec.expirationSeconds", seconds, detail);
        return Err(Status::invalid("authentication.k8s.io", "TokenRequest", request_name, &[error]));
    }

    Ok(seconds)
}

/// The validation error for a token lifetime, if any.
fn duration_error(seconds: i64) -> Option<&'static str> {
    match seconds {
        ..MIN_SECONDS => Some("may not specify a duration less than 10 minutes"),
        MIN_SECONDS..=MAX_SECONDS => None,
        _ => Some("may not specify a duration larger than 2^32 seconds"),
    }
}

/// The bound pod of a node's request, for the NodeRestriction check.
async fn pod_of_node(state: &State, call: &Call, bound_object: Option<&Value>) -> Result<Option<Value>, Status> {
    match bound_object {
        Some(reference) if call.user.node().is_some() && meta::str_at(reference, &["kind"]) == "Pod" => {
            let key = keys::object_of("", "pods", call.namespace(), meta::str_at(reference, &["name"]));
            Ok(state.read_key(&key, Consistency::Linearizable).await?.map(|stored| stored.decode()))
        }
        _ => Ok(None),
    }
}

/// The requested audiences, or the API's own by default.
fn audiences(state: &State, request: &Value) -> Vec<String> {
    let requested = meta::list_at(request, &["spec", "audiences"]).iter().filter_map(Value::as_str);
    let requested: Vec<String> = requested.map(String::from).collect();
    if requested.is_empty() { default_audiences(&state.authenticator) } else { requested }
}

/// A token's claims. Times are in Unix seconds.
struct Claims<'a> {
    audiences: &'a [String],
    issued_at: i64,
    expires_at: i64,
    namespace: &'a str,
    account: &'a str,
    /// The `kubernetes.io` claim: the account's UID and the bound object.
    private_claims: &'a Value,
}

impl Claims<'_> {
    fn sign(&self, state: &State) -> String {
        state.config.tokens.sign(&json!({
            "aud": self.audiences,
            "exp": self.expires_at,
            "iat": self.issued_at,
            "iss": state.config.tokens.issuer(),
            "jti": new_uid(&state.config.outside),
            "kubernetes.io": self.private_claims,
            "nbf": self.issued_at,
            "sub": format!("system:serviceaccount:{}:{}", self.namespace, self.account),
        }))
    }
}

/// The latest time that the API can represent: 9999-12-31T23:59:59Z.
const NEVER: i64 = 253_402_300_799;

/// Issues a non-expiring token to store in a Secret. It is valid while the Secret and the account exist.
pub fn issue_for_secret(state: &State, secret: &Value, account: &str, account_uid: &str) -> String {
    let namespace = meta::namespace(secret);
    let private_claims = json!({
        "namespace": namespace,
        "serviceaccount": {"name": account, "uid": account_uid},
        "secret": {"name": meta::name(secret), "uid": meta::uid(secret)},
    });
    let audiences = default_audiences(&state.authenticator);
    let issued_at = state.now().as_second();
    Claims { audiences: &audiences, issued_at, expires_at: NEVER, namespace, account, private_claims: &private_claims }
        .sign(state)
}

/// Binds the token to a pod, Secret or node, whose deletion invalidates it.
async fn bind(
    state: &State,
    namespace: &str,
    account: &str,
    reference: &Value,
    private_claims: &mut Value,
) -> Result<(), Status> {
    let kind = meta::str_at(reference, &["kind"]);
    let version = meta::str_at(reference, &["apiVersion"]);
    let name = meta::str_at(reference, &["name"]);
    let uid = meta::str_at(reference, &["uid"]);
    let (resource, scope, claim) = match (kind, version) {
        ("Pod", "v1") => ("pods", namespace, "pod"),
        ("Secret", "v1") => ("secrets", namespace, "secret"),
        ("Node", "v1") => ("nodes", "", "node"),
        _ => {
            return Err(Status::bad_request(format!("cannot bind token to object of type {version}, Kind={kind}")));
        }
    };

    let stored = state.read_key(&keys::object_of("", resource, scope, name), Consistency::Linearizable).await?;
    let object = stored.ok_or_else(|| Status::not_found("", resource, name))?.decode();
    if claim == "pod" && meta::str_at(&object, &["spec", "serviceAccountName"]) != account {
        let pod_account = meta::str_at(&object, &["spec", "serviceAccountName"]);
        return Err(Status::bad_request(format!(
            "the token is for the service account {account:?}, but the pod runs as {pod_account:?}"
        )));
    }
    let actual_uid = meta::uid(&object);
    if !uid.is_empty() && uid != actual_uid {
        let detail = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        return Err(Status::conflict("", kind, name, &detail));
    }

    private_claims[claim] = json!({"name": name, "uid": actual_uid});
    if claim == "pod" {
        let node = meta::str_at(&object, &["spec", "nodeName"]);
        if !node.is_empty() {
            private_claims["node"] = json!({"name": node});
            if let Some(stored) = state.read_key(&keys::object_of("", "nodes", "", node), Consistency::Local).await? {
                private_claims["node"]["uid"] = json!(meta::uid(&stored.decode()));
            }
        }
    }
    Ok(())
}
