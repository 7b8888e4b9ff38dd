//! The OpenAPI endpoints: v3, with one hash-addressed document per group version, and v2 for older clients.
//!
//! The documents are large and rarely requested, so they are built on demand. Only their hashes are cached.

use super::PathRequest;
use super::{openapi_proto, openapi_v2};
use crate::components::aggregate::AggregatedGroup;
use crate::components::aggregate::hash;
use crate::components::openapi::{build_document, documents};
use crate::handlers::state::State;
use crate::protocol::http::media;
use crate::protocol::http::respond;
use axum::response::Response;
use http::header::{CACHE_CONTROL, ETAG, HeaderName, HeaderValue, IF_NONE_MATCH, LOCATION, VARY};
use skiff_api::openapi::Dialect;
use skiff_api::status::Status;
use skiff_json::{Map, json};

/// `aggregated` groups appear in the index; requests for their documents are proxied.
pub fn v3(
    state: &State,
    request: &PathRequest<'_>,
    path: &str,
    aggregated: &[AggregatedGroup],
) -> Result<Response, Status> {
    let kinds = state.kinds();
    if path.is_empty() {
        let mut paths = Map::new();
        for (path, hash) in &state.openapi.of(&kinds, None) {
            paths.insert(path.clone(), json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}")}));
        }
        for group in aggregated {
            if let Some(url) = group.document.as_ref().and_then(|document| document.openapi.as_ref()) {
                let path = group.service.path().trim_start_matches('/').to_owned();
                paths.insert(path, json!({"serverRelativeURL": url}));
            }
        }
        return request.json(&json!({"paths": paths}));
    }

    let Some((version, _)) = documents(&kinds).remove(path) else {
        let mut not_found = Response::default();
        *not_found.status_mut() = http::StatusCode::NOT_FOUND;
        return Ok(not_found);
    };

    let hashes = state.openapi.of(&kinds, Some(path));
    let current_hash = hashes.get(path).map(String::as_str).unwrap_or_default();
    let requested_hash = request.query.text("hash");
    if !requested_hash.is_empty() && requested_hash != current_hash {
        let mut response = respond::response(301, "application/json", Vec::new());
        set_header(&mut response, LOCATION, &format!("/openapi/v3/{path}?hash={current_hash}"));
        return Ok(response);
    }

    let mut response = respond_with_etag(request, current_hash, || {
        ("application/json", build_document(&kinds, &version, Dialect::V3).to_string().into_bytes())
    });
    if !requested_hash.is_empty() {
        // A response that is addressed by its hash can be cached forever.
        set_header(&mut response, CACHE_CONTROL, "public, immutable");
    }
    Ok(response)
}

/// Serves v2 as JSON or protobuf, whichever the client lists first, merged with the `aggregated` groups' documents.
pub fn v2(state: &State, request: &PathRequest<'_>, aggregated: &[AggregatedGroup]) -> Result<Response, Status> {
    let kinds = state.kinds();
    let is_protobuf = |media: &str| openapi_proto::MEDIA_TYPES.contains(&media);
    let preferred_media = request
        .accept()
        .split(',')
        .map(media::essence)
        .find(|media| is_protobuf(media) || matches!(*media, "application/json" | "application/*" | "*/*"));
    let use_protobuf = match preferred_media {
        Some(media) => is_protobuf(media),
        None if request.accept().is_empty() => false,
        None => {
            let mut not_acceptable = respond::response(406, "application/json", Vec::new());
            set_header(&mut not_acceptable, VARY, "Accept");
            return Ok(not_acceptable);
        }
    };

    // The ETag is derived from the hashes of the source documents.
    let local_tags: String = state.openapi.of(&kinds, None).values().map(String::as_str).collect();
    let aggregated_documents = || aggregated.iter().filter_map(|group| group.document.as_ref());
    let aggregated_tags: String = aggregated_documents().map(|document| document.tag.as_str()).collect();
    let etag = hash(format!("{use_protobuf}{local_tags}{aggregated_tags}").as_bytes());

    let mut response = respond_with_etag(request, &etag, || {
        let mut document = openapi_v2::from_v3(
            documents(&kinds).values().map(|(version, _)| build_document(&kinds, version, Dialect::V2)),
        );
        openapi_v2::join(
            &mut document,
            aggregated_documents().map(|aggregated_document| &aggregated_document.openapi_v2),
        );
        if use_protobuf {
            (openapi_proto::MEDIA_TYPES[1], openapi_proto::encode(&document))
        } else {
            ("application/json", document.to_string().into_bytes())
        }
    });
    set_header(&mut response, VARY, "Accept");
    Ok(response)
}

/// Responds with the result of `build_body` and an ETag, or with 304 if the client's ETag matches.
fn respond_with_etag(
    request: &PathRequest<'_>,
    etag: &str,
    build_body: impl FnOnce() -> (&'static str, Vec<u8>),
) -> Response {
    let etag = format!("\"{etag}\"");
    let is_cached = request.headers.get(IF_NONE_MATCH).and_then(|value| value.to_str().ok()) == Some(etag.as_str());

    let mut response = if is_cached {
        let mut not_modified = Response::default();
        *not_modified.status_mut() = http::StatusCode::NOT_MODIFIED;
        not_modified
    } else {
        let (media, body) = build_body();
        respond::response(200, media, body)
    };

    set_header(&mut response, ETAG, &etag);
    response
}

fn set_header(response: &mut Response, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}
