//! The parameters of a policy: objects that its binding names or selects.
//!
//! Source: Kubernetes API reference, `ParamRef`.

use crate::admission::AdmissionChain;
use crate::custom::convert;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Fresh;
use serde_json::Value;
use skiff_api::Kind;
use skiff_api::admission::policies::{Binding, ParamKind, ParamRef};
use skiff_api::kinds::{Registry, split_api_version};
use skiff_api::status::Status;

/// Why there is none that could be used.
pub enum Missing {
    /// The policy cannot be judged: why, in upstream's words.
    Wrong(String),
    /// The store did not answer.
    Store(Box<Status>),
}

impl From<Status> for Missing {
    fn from(status: Status) -> Missing {
        Missing::Store(Box::new(status))
    }
}

/// All of them; one that is null, where the policy takes none or the binding gives none. None where the binding is content without.
pub async fn collect(
    chain: &AdmissionChain,
    kinds: &Registry,
    wanted: Option<&ParamKind>,
    binding: &Binding,
    namespace: &str,
) -> Result<Vec<Value>, Missing> {
    let (Some(wanted), Some(reference)) = (wanted, &binding.params) else { return Ok(vec![Value::Null]) };
    let (group, version) = split_api_version(&wanted.api_version);
    let Some(kind) = kinds.by_kind(group, version, &wanted.kind) else {
        let why = format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={}'", wanted.kind);
        return Err(Missing::Wrong(why));
    };
    let namespace = namespace_of(&kind, reference, namespace).map_err(Missing::Wrong)?;
    let found = match reference.name.as_str() {
        "" => selected(chain, &kind, namespace, reference).await?,
        name => {
            let mut found = chain.context.read(&kind, namespace, name, Fresh::Local).await?;
            if found.is_none() {
                found = chain.context.read(&kind, namespace, name, Fresh::Linearizable).await?;
            }
            let found = converted(chain, &kind, found.into_iter().collect()).await?;
            found.iter().map(Stored::decode).collect()
        }
    };
    if found.is_empty() && reference.is_needed {
        let why = "no params found for policy binding with `Deny` parameterNotFoundAction";
        return Err(Missing::Wrong(why.into()));
    }
    Ok(found)
}

fn namespace_of<'a>(kind: &Kind, reference: &'a ParamRef, namespace: &'a str) -> Result<&'a str, String> {
    match (kind.namespaced, reference.namespace.as_str()) {
        (true, "") if namespace.is_empty() => {
            Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".into())
        }
        (true, "") => Ok(namespace),
        (true, named) => Ok(named),
        (false, "") => Ok(""),
        (false, _) => Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".into()),
    }
}

/// Nobody may be there who knows how they look in that version. That is a fault of the binding, not of the store: a policy that fails open lets pass.
async fn converted(chain: &AdmissionChain, kind: &Kind, found: Vec<Stored>) -> Result<Vec<Stored>, Missing> {
    let told = |status: Status| Missing::Wrong(format!("failed to convert params: {}", status.message));
    convert::to_kind(&chain.converter, kind, found).await.map_err(told)
}

async fn selected(
    chain: &AdmissionChain,
    kind: &Kind,
    namespace: &str,
    reference: &ParamRef,
) -> Result<Vec<Value>, Missing> {
    let found = chain.context.scan(&keys::scope(kind, namespace)).await?;
    let objects = converted(chain, kind, found.kvs.iter().map(Stored::of).collect()).await?;
    Ok(objects.iter().map(Stored::decode).filter(|object| reference.selects(object)).collect())
}
