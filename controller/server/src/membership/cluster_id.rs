//! Adds the cluster ID to gRPC responses, and rejects nodes that follow another cluster with the same CA.

use http::HeaderValue;
use skiff_apiserver::GrpcService;
use skiff_client::cluster_id::{self, ID_HEADER, QUORUM_HEADER};
use skiff_store::Store;
use std::sync::Arc;

/// Wraps authentication too, because a node that joined after a split is unknown to the other cluster.
pub fn wrap(service: GrpcService, store: Store) -> anyhow::Result<GrpcService> {
    let id = HeaderValue::from_str(&cluster_id::format(store.cluster_id()))?;

    Ok(Arc::new(move |request| {
        let is_own = request.headers().get(ID_HEADER).is_none_or(|wanted| *wanted == id);
        let has_quorum = store.leadership().borrow().leader.is_some();
        let call = is_own.then(|| service(request));
        let id = id.clone();

        Box::pin(async move {
            let mut response = match call {
                Some(call) => call.await,
                None => tonic::Status::failed_precondition("this server belongs to another cluster").into_http(),
            };
            response.headers_mut().insert(ID_HEADER, id);
            if has_quorum {
                response.headers_mut().insert(QUORUM_HEADER, HeaderValue::from_static("true"));
            }
            response
        })
    }))
}
