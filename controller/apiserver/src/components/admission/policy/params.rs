//! Resolves a CEL admission policy's parameters: the objects that its binding's `paramRef` names or selects.
//!
//! Source: Kubernetes API reference, `ParamRef`.

use crate::components::admission::AdmissionChain;
use crate::components::custom::convert;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::Kind;
use skiff_api::admission::policies::{Binding, ParamKind, ParamRef};
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::api_version::split_api_version;

/// Why the parameters could not be resolved.
pub enum ParamError {
    /// The binding is misconfigured.
    Misconfigured(String),
    /// The store read failed.
    Store(Box<Status>),
}

impl From<Status> for ParamError {
    fn from(status: Status) -> ParamError {
        ParamError::Store(Box::new(status))
    }
}

/// Returns a single null if the policy or binding has no parameters, and an empty list if none are found and the
/// binding allows that.
pub async fn collect(
    chain: &AdmissionChain,
    kinds: &Registry,
    param_kind: Option<&ParamKind>,
    binding: &Binding,
    namespace: &str,
) -> Result<Vec<Value>, ParamError> {
    let Some(param_kind) = param_kind else { return Ok(vec![Value::Null]) };
    let Some(reference) = &binding.params else { return Ok(vec![Value::Null]) };

    let (group, version) = split_api_version(&param_kind.api_version);
    let Some(kind) = kinds.by_kind(group, version, &param_kind.kind) else {
        let reason = format!("paramKind names an unknown kind: '{group}/{version}, Kind={}'", param_kind.kind);
        return Err(ParamError::Misconfigured(reason));
    };

    let namespace = namespace_of(&kind, reference, namespace).map_err(ParamError::Misconfigured)?;
    let params = match reference.name.as_str() {
        "" => select_params(chain, &kind, namespace, reference).await?,
        name => {
            let mut params = chain.context.read(&kind, namespace, name, Consistency::Local).await?;
            if params.is_none() {
                params = chain.context.read(&kind, namespace, name, Consistency::Linearizable).await?;
            }
            let params = convert_params(chain, &kind, params.into_iter().collect()).await?;
            params.iter().map(Stored::decode).collect()
        }
    };

    if params.is_empty() && reference.is_needed {
        let reason = "no params found for policy binding with `Deny` parameterNotFoundAction";
        return Err(ParamError::Misconfigured(reason.into()));
    }
    Ok(params)
}

fn namespace_of<'a>(kind: &Kind, reference: &'a ParamRef, namespace: &'a str) -> Result<&'a str, String> {
    match (kind.namespaced, reference.namespace.as_str()) {
        (true, "") if namespace.is_empty() => {
            Err("the request has no namespace in which to look for the parameters; set paramRef.namespace".into())
        }
        (true, "") => Ok(namespace),
        (true, explicit) => Ok(explicit),
        (false, "") => Ok(""),
        (false, _) => Err("the kind of the parameters has no namespaces; remove paramRef.namespace".into()),
    }
}

/// A conversion failure counts as a binding error rather than a store error, so `failurePolicy: Ignore` applies to it.
async fn convert_params(chain: &AdmissionChain, kind: &Kind, stored: Vec<Stored>) -> Result<Vec<Stored>, ParamError> {
    let to_error = |status: Status| ParamError::Misconfigured(format!("failed to convert params: {}", status.message));
    convert::to_kind(&chain.converter, kind, stored).await.map_err(to_error)
}

async fn select_params(
    chain: &AdmissionChain,
    kind: &Kind,
    namespace: &str,
    reference: &ParamRef,
) -> Result<Vec<Value>, ParamError> {
    let response = chain.context.scan(&keys::scope(kind, namespace)).await?;
    let objects = convert_params(chain, kind, response.kvs.iter().map(Stored::of).collect()).await?;
    Ok(objects.iter().map(Stored::decode).filter(|object| reference.selects(object)).collect())
}
