//! Deletes the objects that aggregated API servers store in a terminating namespace. Otherwise they would become
//! unreachable, and reappear in the next namespace of that name.

use super::Aggregator;
use super::backend;
use super::discovery::aggregated_groups;
use crate::components::auth::user::UserInfo;
use futures_util::future::try_join_all;
use http::Method;
use skiff_api::aggregation::ApiService;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

/// Page size for lists, which could otherwise exceed the response limit.
const PAGE_SIZE: usize = 500;

/// Deletes all such objects on behalf of a user.
///
/// # Errors
/// Objects remain, or a server's discovery failed. Namespace deletion then waits, as upstream.
pub async fn delete_content(aggregator: &Aggregator, user: &UserInfo, namespace: &str) -> Result<(), Status> {
    let groups = aggregated_groups(aggregator).await;
    let deletions = groups.iter().map(|group| async move {
        let service = &group.service;
        let discovery_error = || format!("discovery failed for {}: its server does not respond", service.path());
        let document = group.document.as_ref().ok_or_else(discovery_error)?;
        for resource in document.resources.iter().filter(|resource| is_deletable(resource)) {
            let path = format!("{}/namespaces/{namespace}/{}", service.path(), meta::str_at(resource, &["resource"]));
            delete_all(aggregator, service, user, &path, supports_verb(resource, "deletecollection")).await?;
        }
        Ok::<_, String>(())
    });

    let to_status = |reason| Status::service_unavailable(format!("cannot delete namespace {namespace} yet: {reason}"));
    try_join_all(deletions).await.map(drop).map_err(to_status)
}

/// Whether the resource is namespaced and deletable. Read-only resources, such as metrics and reviews, need no cleanup.
fn is_deletable(resource: &Value) -> bool {
    let is_namespaced = meta::str_at(resource, &["scope"]) == "Namespaced";
    is_namespaced
        && supports_verb(resource, "list")
        && (supports_verb(resource, "deletecollection") || supports_verb(resource, "delete"))
}

fn supports_verb(resource: &Value, verb: &str) -> bool {
    meta::list_at(resource, &["verbs"]).iter().any(|supported| supported == verb)
}

/// Deletes all objects at a path, with `deletecollection` if it is supported.
async fn delete_all(
    aggregator: &Aggregator,
    service: &ApiService,
    user: &UserInfo,
    path: &str,
    has_delete_collection: bool,
) -> Result<(), String> {
    let send =
        async |method, path: &str| backend::send(aggregator, service, user, (method, path), "application/json").await;
    let remaining = async || {
        let list = send(Method::GET, &format!("{path}?limit={PAGE_SIZE}")).await?;
        let list: Value = skiff_json::from_slice(&list).map_err(|error| format!("{path}: {error}"))?;
        Ok::<_, String>(meta::list_at(&list, &["items"]).iter().map(|item| meta::name(item).to_owned()).collect())
    };

    let names: Vec<String> = remaining().await?;
    if names.is_empty() {
        return Ok(());
    }

    if has_delete_collection {
        send(Method::DELETE, path).await?;
    } else {
        for name in &names {
            send(Method::DELETE, &format!("{path}/{name}")).await?;
        }
    }

    match remaining().await?.first() {
        None => Ok(()),
        Some(name) => Err(format!("{path}/{name} still exists")),
    }
}
