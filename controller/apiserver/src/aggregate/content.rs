//! What other servers keep in a namespace goes before the namespace does: nobody could reach it afterwards, and it would be there again with the next one of that name.

use super::Aggregator;
use super::ask;
use super::survey::elsewhere;
use crate::auth::user::UserInfo;
use futures_util::future::try_join_all;
use http::Method;
use serde_json::Value;
use skiff_api::aggregation::ApiService;
use skiff_api::meta;
use skiff_api::status::Status;

/// So many are looked at together: there may be more than an answer can hold.
const TOGETHER: usize = 500;

/// Has everything deleted, in the name of a user.
///
/// # Errors
/// Something is left, or a server does not say what it has: the namespace has to wait for it, as upstream.
pub async fn delete_content(aggregator: &Aggregator, user: &UserInfo, namespace: &str) -> Result<(), Status> {
    let all = elsewhere(aggregator).await;
    let emptied = all.iter().map(|other| async move {
        let service = &other.service;
        let unknown = || format!("what {} has is not known, as its server does not answer", service.path());
        let document = other.document.as_ref().ok_or_else(unknown)?;
        for resource in document.resources.iter().filter(|resource| is_deletable(resource)) {
            let path = format!("{}/namespaces/{namespace}/{}", service.path(), meta::str_at(resource, &["resource"]));
            empty(aggregator, service, user, &path, has(resource, "deletecollection")).await?;
        }
        Ok::<_, String>(())
    });
    let told = |why| Status::service_unavailable(format!("the namespace {namespace} cannot end yet: {why}"));
    try_join_all(emptied).await.map(drop).map_err(told)
}

/// Whether it is in namespaces, and can be deleted there. What is only told (figures, reviews) goes with what it is about.
fn is_deletable(resource: &Value) -> bool {
    let is_there = meta::str_at(resource, &["scope"]) == "Namespaced";
    is_there && has(resource, "list") && (has(resource, "deletecollection") || has(resource, "delete"))
}

fn has(resource: &Value, verb: &str) -> bool {
    meta::list_at(resource, &["verbs"]).iter().any(|known| known == verb)
}

/// Deletes what is at a path: all at once, where that can be asked for.
async fn empty(
    aggregator: &Aggregator,
    service: &ApiService,
    user: &UserInfo,
    path: &str,
    is_at_once: bool,
) -> Result<(), String> {
    let send =
        async |method, path: &str| ask::send(aggregator, service, user, (method, path), "application/json").await;
    let left = async || {
        let listed = send(Method::GET, &format!("{path}?limit={TOGETHER}")).await?;
        let listed: Value = serde_json::from_slice(&listed).map_err(|error| format!("{path}: {error}"))?;
        Ok::<_, String>(meta::list_at(&listed, &["items"]).iter().map(|item| meta::name(item).to_owned()).collect())
    };
    let names: Vec<String> = left().await?;
    if names.is_empty() {
        return Ok(());
    }
    match is_at_once {
        true => drop(send(Method::DELETE, path).await?),
        false => {
            for name in &names {
                send(Method::DELETE, &format!("{path}/{name}")).await?;
            }
        }
    }
    match left().await?.first() {
        None => Ok(()),
        Some(one) => Err(format!("{path}/{one} is still there")),
    }
}
