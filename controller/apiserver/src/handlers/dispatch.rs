//! Routes an API request to the handler for its verb and subresource.

use super::reply::Reply;
use super::state::State;
use super::subresources;
use super::verbs::{create, delete, patch, read, update};
use super::watch;
use crate::components::auth::user::UserInfo;
use crate::components::call::{Body, Call};
use crate::components::custom::convert;
use crate::context::node_leases;
use crate::protocol::http::request::{Query, RequestInfo};
use futures_util::future::BoxFuture;
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_store::Term;
use std::sync::Arc;

/// The parts of a request from which a [`Call`] is built.
pub struct RequestParts {
    pub user: UserInfo,
    pub info: RequestInfo,
    pub query: Query,
    pub body: Body,
    pub agent: String,
    pub fence: Option<Term>,
}

/// Whether the path leads to a stream or a proxy, which needs the connection itself.
pub fn is_connect(info: &RequestInfo) -> bool {
    info.is_resource && matches!(info.subresource.as_str(), "exec" | "attach" | "portforward" | "proxy" | "log")
}

/// Builds the call for a request, if its resource and verb are served.
pub fn call(kinds: Arc<Registry>, parts: RequestParts) -> Result<Call, Status> {
    let info = parts.info;
    let kind = kinds.by_resource(&info.group, &info.version, &info.resource).ok_or_else(Status::no_such_resource)?;
    // A cluster-scoped kind has no namespaced path, except for Namespace itself.
    if !kind.namespaced && !info.namespace.is_empty() && !kind.is("", "Namespace") {
        return Err(Status::no_such_resource());
    }

    let has_name = !info.path_name().is_empty();
    if !info.rest.is_empty() && info.subresource != "proxy" {
        return Err(Status::no_such_resource());
    }
    if kind.namespaced && info.namespace.is_empty() && (has_name || info.verb == "deletecollection") {
        return Err(Status::no_such_resource());
    }

    let verbs = match info.subresource.as_str() {
        "" => &kind.verbs,
        // The other subresources are only defined for built-in kinds.
        subresource
            if !kind.is_builtin()
                && (!matches!(subresource, "status" | "scale") || kind.subresource(subresource).is_none()) =>
        {
            return Err(Status::not_found(&kind.group, &kind.plural, info.path_name()));
        }
        subresource => &kind.subresource(subresource).ok_or_else(Status::no_such_resource)?.verbs,
    };

    // All reads of a subresource use `get`. A proxy accepts any method.
    let is_served = verbs.contains(&info.verb) || info.subresource == "proxy";
    let is_collection_verb = matches!(info.verb.as_str(), "create" | "list" | "deletecollection");
    let is_misplaced = info.subresource.is_empty() && info.verb != "watch" && has_name == is_collection_verb;
    if !is_served || is_misplaced {
        return Err(Status::method_not_supported(&info.group, &info.resource, &info.verb));
    }

    let RequestParts { user, query, body, agent, fence, .. } = parts;
    Ok(Call {
        user,
        info,
        kind,
        kinds,
        query,
        body,
        agent,
        fence,
        warnings: Vec::new(),
        annotations: Vec::new(),
        audit_body: Default::default(),
    })
}

/// The API groups of review kinds, which are never stored.
const REVIEWS: [&str; 2] = ["authentication.k8s.io", "authorization.k8s.io"];

/// Handles a call. Streams and proxies are handled elsewhere.
///
/// The future is boxed because it is as large as the largest verb's, and every caller would otherwise embed and copy
/// it.
pub fn reply<'a>(state: &'a Arc<State>, call: &'a mut Call) -> BoxFuture<'a, Result<Reply, Status>> {
    Box::pin(handle_any(state, call))
}

async fn handle_any(state: &Arc<State>, call: &mut Call) -> Result<Reply, Status> {
    if let Some(warning) = skiff_api::warnings::of_kind(&call.kind).map(String::from) {
        call.warn(warning);
    }
    if !call.kind.is_stored() {
        return match &call.kind {
            kind if kind.is("", "Binding") => subresources::binding::handle(state, call).await,
            kind if kind.is("", "ComponentStatus") => subresources::components::handle(state, call),
            kind if kind.group == "metrics.k8s.io" => subresources::usage::handle(state, call).await,
            kind if REVIEWS.contains(&kind.group.as_str()) => subresources::reviews::handle(state, call).await,
            kind => Err(Status::method_not_supported(&kind.group, &kind.plural, &call.info.verb)),
        };
    }

    let reply = handle_stored(state, call).await;
    call.log_audit_annotations();
    let mut reply = reply?;

    if node_leases::applies(state, &call.kind, &call.info.namespace) {
        reply = with_heartbeats(state, reply)?;
    }
    let is_read = matches!(call.info.verb.as_str(), "get" | "list" | "watch");
    if call.kind.group == "admissionregistration.k8s.io" && !is_read {
        // Wait so that the webhook is active when the client gets the response. The write still succeeds if the wait
        // times out.
        let _ = state.admission.webhooks.reach_local(&state.store).await;
    }
    state.admission.policies.wait_until_applied(&state.store, call).await?;

    let is_deletion = matches!(call.info.verb.as_str(), "delete" | "deletecollection");
    match to_requested_version(state, reply).await {
        // The deletion succeeded even if the object cannot be converted to this version.
        Err(status) if is_deletion => {
            tracing::warn!(%status, "failed to convert the deleted object; responding without it");
            Ok(Reply::success(Status::success(200)))
        }
        reply => reply,
    }
}

fn with_heartbeats(state: &State, reply: Reply) -> Result<Reply, Status> {
    Ok(match reply {
        Reply::Object { code, kind, object } => {
            Reply::Object { code, kind, object: node_leases::current(state, object) }
        }
        Reply::List(list) => {
            let mut list = list.decrypt()?;
            list.items = list.items.into_iter().map(|lease| node_leases::current(state, lease)).collect();
            Reply::List(list.into())
        }
        other => other,
    })
}

/// Converts the reply's objects from the storage version to the requested version.
async fn to_requested_version(state: &State, reply: Reply) -> Result<Reply, Status> {
    Ok(match reply {
        Reply::Object { code, kind, object } => {
            let object = convert::object_to_kind(&state.converter, &kind, object).await?;
            Reply::Object { code, kind, object }
        }
        // Lists of other kinds are converted object by object during encoding.
        Reply::List(list) if list.kind.rules.conversion().is_some() => {
            let mut list = list.decrypt()?;
            list.items = convert::to_kind(&state.converter, &list.kind, list.items).await?;
            Reply::List(list.into())
        }
        other => other,
    })
}

async fn handle_stored(state: &Arc<State>, call: &mut Call) -> Result<Reply, Status> {
    match (call.info.subresource.as_str(), call.info.verb.as_str()) {
        ("", "create") => create::create(state, call).await,
        ("", "list") => read::list(state, call).await,
        ("", "watch") => {
            state.metrics.watch_started();
            Ok(Reply::Watch(Box::new(watch::watch(state, call).await?)))
        }
        ("", "delete") => delete::delete(state, call).await,
        ("", "deletecollection") => delete::delete_collection(state, call).await,
        ("scale", _) => subresources::scale::handle(state, call).await,
        ("binding", _) => subresources::binding::handle(state, call).await,
        ("eviction", _) => subresources::eviction::handle(state, call).await,
        ("token", _) => subresources::token::handle(state, call).await,
        ("finalize", _) => subresources::finalize::handle(state, call).await,
        (_, "get") => read::get(state, call).await,
        (_, "update") => update::update(state, call).await,
        (_, "patch") => patch::patch(state, call).await,
        (_, verb) => Err(Status::method_not_supported(&call.info.group, &call.info.resource, verb)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::jwt::TokenSigner;
    use crate::protocol::node::NoNodes;
    use crate::server::ApiServer;
    use crate::storage::objects::{EncryptionAtRest, ObjectStore};
    use skiff_identity::encryption::{EncryptionKeys, Keyring};
    use skiff_json::json;

    /// A list response reserves memory first, so nothing may be decrypted or converted before that.
    #[tokio::test]
    async fn list_is_not_decrypted_or_converted_eagerly() {
        let keys = Keyring::new(EncryptionKeys::generate().unwrap()).unwrap();
        let encryption = EncryptionAtRest::new(keys, &["secrets".into()]).unwrap();
        let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
        config.controllers = false;
        let store = ObjectStore::new(skiff_store::Store::in_memory().await, encryption);
        let server = ApiServer::new(config, store, Arc::new(NoNodes)).unwrap();

        server.ready().await;
        let client = server.client(UserInfo::apiserver());
        let text = "x".repeat(5000);
        let secret = json!({"metadata": {"name": "s", "labels": {"a": "b"}}, "stringData": {"a": text}});
        let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}, "message": text});

        for (plural, object) in [("secrets", secret), ("events", event)] {
            let kind = skiff_api::kinds::by_resource("", "v1", plural).unwrap();
            let write = client.create(&kind, "default", object);
            assert!(size_of_val(&write) < 1024, "the write future must be small to avoid stack overflows");
            write.await.unwrap();
        }

        let list = async |path: &str| {
            let (path, query) = path.split_once('?').unwrap_or((path, ""));
            let query = Query::parse(query);
            let info = RequestInfo::parse("GET", path, &query).unwrap();
            let user = UserInfo::apiserver();
            let body = Body::Empty;
            let agent = String::new();
            let mut call =
                call(server.kinds().now(), RequestParts { user, info, query, body, agent, fence: None }).unwrap();

            match reply(&server.state, &mut call).await.unwrap() {
                Reply::List(list) => list,
                _ => panic!("{path} is no list"),
            }
        };

        for path in [
            "/api/v1/secrets",
            "/api/v1/secrets?labelSelector=a%3Db",
            "/api/v1/secrets?fieldSelector=metadata.name%3Ds",
        ] {
            let found = list(path).await;
            assert!(found.items.is_sealed(), "{path}");
            assert!(found.items.own_bytes() > 5000, "{path}: the memory usage is known in advance");
            assert_eq!(
                found.decrypt().unwrap().converted().next().unwrap().decode()["metadata"]["name"],
                "s",
                "{path}"
            );
        }

        let found = list("/apis/events.k8s.io/v1/events").await.decrypt().unwrap();
        assert_eq!(found.items[0].api_version(), Some("v1"), "returned as stored");
        assert_eq!(found.converted().next().unwrap().decode()["note"], text);
    }
}
