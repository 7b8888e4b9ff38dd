//! API discovery, in the legacy format (one document per group version) and the aggregated format.

use super::{PathRequest, advertised, not_found_page};
use crate::components::aggregate::AggregatedGroup;
use crate::handlers::state::State;
use crate::protocol::http::media::ResponseFormat;
use crate::protocol::http::media::{Format, Shape, Shapes};
use crate::protocol::http::respond;
use axum::response::Response;
use http::header::{CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH};
use sha2::{Digest, Sha256};
use skiff_api::Kind;
use skiff_api::aggregation::{self, ApiService};
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_objects::api_version::api_version;
use std::cmp::Reverse;
use std::sync::Arc;

/// Groups with their versions, in the order of the table.
fn groups(kinds: &Registry) -> Vec<(String, Vec<String>)> {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for kind in kinds.served() {
        match groups.iter_mut().find(|(group, _)| *group == kind.group) {
            Some((_, versions)) if versions.contains(&kind.version) => {}
            Some((_, versions)) => versions.push(kind.version.clone()),
            None => groups.push((kind.group.clone(), vec![kind.version.clone()])),
        }
    }
    groups
}

/// The local and aggregated groups, ordered by priority.
fn all_groups(kinds: &Registry, extensions: &[AggregatedGroup]) -> Vec<(String, Vec<String>)> {
    let mut groups = groups(kinds);
    let mut services: Vec<&ApiService> = extensions.iter().map(|extension| &*extension.service).collect();
    services.sort_by_key(|service| {
        (Reverse(service.group_priority), service.group.clone(), Reverse(service.version_priority))
    });
    let priority = |group: &str| {
        let service = services.iter().find(|service| service.group == group);
        service.map_or_else(|| aggregation::priority(group), |service| service.group_priority)
    };

    for service in &services {
        match groups.iter_mut().find(|(group, _)| *group == service.group) {
            Some((_, versions)) if versions.contains(&service.version) => {}
            Some((_, versions)) => versions.push(service.version.clone()),
            None => {
                let insert_index = groups.iter().position(|(group, _)| priority(group) < service.group_priority);
                groups.insert(
                    insert_index.unwrap_or(groups.len()),
                    (service.group.clone(), vec![service.version.clone()]),
                );
            }
        }
    }

    groups
}

fn kinds_of(kinds: &Registry, group: &str, version: &str) -> Vec<Arc<Kind>> {
    kinds.served().iter().filter(|kind| kind.group == group && kind.version == version).cloned().collect()
}

/// Serves a discovery path. `extensions` are the aggregated groups, whose version documents are proxied instead.
pub fn handle(
    state: &State,
    request: &PathRequest<'_>,
    parts: &[&str],
    extensions: &[AggregatedGroup],
) -> Result<Response, Status> {
    let kinds = &*state.kinds();
    match parts {
        ["api"] | ["apis"] => {
            let is_core = parts[0] == "api";
            let document =
                if is_core { api_versions(kinds, advertised(state, request)) } else { group_list(kinds, extensions) };
            let format = request.format(Shapes::Discovery, &document)?;
            if let Shape::Discovery { beta } = format.shape {
                return Ok(aggregated_discovery(kinds, extensions, request, is_core, beta));
            }
            Ok(respond::document(200, document.to_string().into_bytes(), format))
        }
        ["api", version] => resources(kinds, request, "", version),
        ["apis", group, version] => resources(kinds, request, group, version),
        ["apis", group] => match all_groups(kinds, extensions).iter().find(|(name, _)| name == group) {
            Some((group, versions)) => request.json(&group_document(group, versions, true)),
            None => Ok(not_found_page()),
        },
        _ => Ok(not_found_page()),
    }
}

fn api_versions(kinds: &Registry, address: &str) -> Value {
    let versions: Vec<String> =
        groups(kinds).into_iter().find(|(name, _)| name.is_empty()).map(|(_, versions)| versions).unwrap_or_default();
    json!({
        "kind": "APIVersions",
        "versions": versions,
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
    })
}

fn group_document(group: &str, versions: &[String], has_type_meta: bool) -> Value {
    let entry = |version: &String| json!({"groupVersion": format!("{group}/{version}"), "version": version});
    let mut document = json!({});
    if has_type_meta {
        document["kind"] = json!("APIGroup");
        document["apiVersion"] = json!("v1");
    }
    document["name"] = json!(group);
    document["versions"] = versions.iter().map(entry).collect();
    document["preferredVersion"] = versions.first().map(entry).unwrap_or_default();
    document
}

fn group_list(kinds: &Registry, extensions: &[AggregatedGroup]) -> Value {
    let documents: Vec<Value> = all_groups(kinds, extensions)
        .iter()
        .filter(|(name, _)| !name.is_empty())
        .map(|(name, versions)| group_document(name, versions, false))
        .collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": documents})
}

fn resources(kinds: &Registry, request: &PathRequest<'_>, group: &str, version: &str) -> Result<Response, Status> {
    let served_kinds = kinds_of(kinds, group, version);
    if served_kinds.is_empty() {
        return Err(Status::no_such_resource());
    }

    let mut entries = Vec::new();
    for kind in served_kinds {
        let mut entry = json!({
            "name": kind.plural,
            "singularName": kind.singular,
            "namespaced": kind.namespaced,
            "kind": kind.kind,
            "verbs": kind.verbs,
        });
        if !kind.short_names.is_empty() {
            entry["shortNames"] = json!(kind.short_names);
        }
        if !kind.categories.is_empty() {
            entry["categories"] = json!(kind.categories);
        }
        if !kind.storage_version_hash.is_empty() {
            entry["storageVersionHash"] = json!(kind.storage_version_hash);
        }
        entries.push(entry);

        for subresource in &kind.subresources {
            let mut entry = json!({
                "name": format!("{}/{}", kind.plural, subresource.name),
                "singularName": "",
                "namespaced": kind.namespaced,
                "kind": subresource.kind,
                "verbs": subresource.verbs,
            });
            if !subresource.group.is_empty() {
                entry["group"] = json!(subresource.group);
                entry["version"] = json!(subresource.version);
            }
            entries.push(entry);
        }
    }

    let mut document = json!({"kind": "APIResourceList"});
    // For compatibility, the core group's document has no apiVersion.
    if !group.is_empty() {
        document["apiVersion"] = json!("v1");
    }
    document["groupVersion"] = json!(api_version(group, version));
    document["resources"] = json!(entries);
    request.json(&document)
}

/// A group version with its resources. It is marked `Stale` if its server does not respond.
fn version_entry(kinds: &Registry, extensions: &[AggregatedGroup], group: &str, version: &str) -> Value {
    let extension =
        extensions.iter().find(|extension| extension.service.group == group && extension.service.version == version);
    let entry =
        |resources: Value, freshness: &str| json!({"version": version, "resources": resources, "freshness": freshness});
    match extension.map(|extension| extension.document.as_ref()) {
        Some(Some(document)) => entry(json!(document.resources), "Current"),
        Some(None) => entry(json!([]), "Stale"),
        None => {
            let served_kinds = kinds_of(kinds, group, version);
            entry(served_kinds.iter().map(|kind| aggregated_resource(kind)).collect(), "Current")
        }
    }
}

fn aggregated_discovery(
    kinds: &Registry,
    extensions: &[AggregatedGroup],
    request: &PathRequest<'_>,
    is_core: bool,
    is_beta: bool,
) -> Response {
    let mut items = Vec::new();
    for (group, versions) in all_groups(kinds, extensions).into_iter().filter(|(name, _)| name.is_empty() == is_core) {
        let versions: Vec<Value> =
            versions.iter().map(|version| version_entry(kinds, extensions, &group, version)).collect();
        let metadata = if is_core { json!({}) } else { json!({"name": group}) };
        items.push(json!({"metadata": metadata, "versions": versions}));
    }

    let version = if is_beta { "v2beta1" } else { "v2" };
    let document = json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": format!("apidiscovery.k8s.io/{version}"),
        "metadata": {},
        "items": items,
    });
    let body = document.to_string().into_bytes();

    // Clients cache these documents and revalidate them by ETag.
    let etag = format!("\"{}\"", hex::encode(Sha256::digest(&body)));
    let is_cached = request.headers.get(IF_NONE_MATCH).and_then(|value| value.to_str().ok()) == Some(etag.as_str());
    let mut response = if is_cached {
        let mut not_modified = Response::default();
        *not_modified.status_mut() = http::StatusCode::NOT_MODIFIED;
        not_modified
    } else {
        respond::document(200, body, ResponseFormat { format: Format::Json, ..Default::default() })
    };

    let media = if is_beta {
        "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList"
    } else {
        "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    response.headers_mut().insert(http::header::VARY, HeaderValue::from_static("Accept"));
    if let Ok(etag) = HeaderValue::from_str(&etag) {
        response.headers_mut().insert(ETAG, etag);
    }

    response
}

fn aggregated_resource(kind: &Kind) -> Value {
    let mut entry = json!({
        "resource": kind.plural,
        "responseKind": {"group": "", "version": "", "kind": kind.kind},
        "scope": if kind.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": kind.singular,
        "verbs": kind.verbs,
    });

    if !kind.short_names.is_empty() {
        entry["shortNames"] = json!(kind.short_names);
    }
    if !kind.categories.is_empty() {
        entry["categories"] = json!(kind.categories);
    }
    if !kind.subresources.is_empty() {
        let subresources: Vec<Value> = kind
            .subresources
            .iter()
            .map(|subresource| {
                json!({
                    "subresource": subresource.name,
                    "responseKind": {
                        "group": subresource.group,
                        "version": subresource.version,
                        "kind": subresource.kind,
                    },
                    "verbs": subresource.verbs,
                })
            })
            .collect();
        entry["subresources"] = json!(subresources);
    }

    entry
}
