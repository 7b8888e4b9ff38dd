//! From a request to the function that answers it.

use crate::answer::Answer;
use crate::auth::user::UserInfo;
use crate::call::{Body, Call};
use crate::custom::convert;
use crate::http::request::{Query, RequestInfo};
use crate::state::State;
use crate::sub;
use crate::verbs::{create, delete, patch, read, update, watch};
use futures_util::future::BoxFuture;
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_store::Term;
use std::sync::Arc;

/// The parts of a request that a [`Call`] is made of.
pub struct Asked {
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

/// The call that a request makes of the kinds of its moment, if its resource and verb are served.
pub fn call(kinds: Arc<Registry>, asked: Asked) -> Result<Call, Status> {
    let info = asked.info;
    let kind = kinds.by_resource(&info.group, &info.version, &info.resource).ok_or_else(Status::no_such_resource)?;
    // A namespaced path to a kind of the cluster's scope leads nowhere, except to a namespace itself.
    if !kind.namespaced && !info.namespace.is_empty() && !kind.is("", "Namespace") {
        return Err(Status::no_such_resource());
    }
    let named = !info.path_name().is_empty();
    if !info.rest.is_empty() && info.subresource != "proxy" {
        return Err(Status::no_such_resource());
    }
    if kind.namespaced && info.namespace.is_empty() && (named || info.verb == "deletecollection") {
        return Err(Status::no_such_resource());
    }
    let verbs = match info.subresource.as_str() {
        "" => &kind.verbs,
        // The others do what Kubernetes says of its own kinds.
        sub if !kind.is_of_kubernetes() && (!matches!(sub, "status" | "scale") || kind.subresource(sub).is_none()) => {
            return Err(Status::not_found(&kind.group, &kind.plural, info.path_name()));
        }
        sub => &kind.subresource(sub).ok_or_else(Status::no_such_resource)?.verbs,
    };
    // Below an object, reading goes by `get` however it is asked for.
    // What a proxy passes on has whichever method it has.
    let served = verbs.contains(&info.verb) || info.subresource == "proxy";
    let on_collection = matches!(info.verb.as_str(), "create" | "list" | "deletecollection");
    let misplaced = info.subresource.is_empty() && info.verb != "watch" && named == on_collection;
    if !served || misplaced {
        return Err(Status::method_not_supported(&info.group, &info.resource, &info.verb));
    }
    let Asked { user, query, body, agent, fence, .. } = asked;
    let (warnings, annotations, noted) = Default::default();
    Ok(Call { user, info, kind, kinds, query, body, agent, fence, warnings, annotations, noted })
}

/// The groups of what is asked and answered, and never stored.
const REVIEWS: [&str; 2] = ["authentication.k8s.io", "authorization.k8s.io"];

/// Answers a call (streams and proxies are answered elsewhere).
///
/// Boxed: it has room for the largest of all verbs, which every caller up the chain would otherwise hold and copy, each time that it is named.
pub fn answer<'a>(state: &'a Arc<State>, call: &'a mut Call) -> BoxFuture<'a, Result<Answer, Status>> {
    Box::pin(answer_any(state, call))
}

async fn answer_any(state: &Arc<State>, call: &mut Call) -> Result<Answer, Status> {
    if let Some(warning) = skiff_api::warnings::of_kind(&call.kind).map(String::from) {
        call.warn(warning);
    }
    if !call.kind.is_stored() {
        return match &call.kind {
            kind if kind.is("", "Binding") => sub::binding::handle(state, call).await,
            kind if kind.is("", "ComponentStatus") => sub::components::handle(state, call),
            kind if kind.group == "metrics.k8s.io" => sub::usage::handle(state, call).await,
            kind if REVIEWS.contains(&kind.group.as_str()) => sub::reviews::handle(state, call).await,
            kind => Err(Status::method_not_supported(&kind.group, &kind.plural, &call.info.verb)),
        };
    }
    let answer = answer_stored(state, call).await;
    call.tell_audit();
    let answer = answer?;
    if call.kind.group == "admissionregistration.k8s.io" && !matches!(call.info.verb.as_str(), "get" | "list" | "watch")
    {
        // Who hears that a webhook is configured can count on it. Where that takes too long, it is configured all the same.
        let _ = state.admission.webhooks.reach_local(&state.store).await;
    }
    state.admission.policies.take_effect(&state.store, call).await?;
    let is_deletion = matches!(call.info.verb.as_str(), "delete" | "deletecollection");
    match as_asked(state, answer).await {
        // What was deleted is deleted, whether or not somebody can say how it looked in this version.
        Err(status) if is_deletion => {
            tracing::warn!(%status, "a deletion is answered without its object");
            Ok(Answer::success(Status::success(200)))
        }
        answer => answer,
    }
}

/// The answer with its objects in the version that was asked for, in which they need not be stored.
async fn as_asked(state: &State, answer: Answer) -> Result<Answer, Status> {
    Ok(match answer {
        Answer::Object { code, kind, object } => {
            let object = convert::one(&state.converter, &kind, object).await?;
            Answer::Object { code, kind, object }
        }
        // Of the others each object is brought into another form when it is written.
        Answer::List(list) if list.kind.rules.conversion().is_some() => {
            let mut list = list.open()?;
            list.items = convert::to_kind(&state.converter, &list.kind, list.items).await?;
            Answer::List(list.into())
        }
        other => other,
    })
}

async fn answer_stored(state: &Arc<State>, call: &mut Call) -> Result<Answer, Status> {
    match (call.info.subresource.as_str(), call.info.verb.as_str()) {
        ("", "create") => create::create(state, call).await,
        ("", "list") => read::list(state, call).await,
        ("", "watch") => {
            state.metrics.watch_began();
            Ok(Answer::Watch(Box::new(watch::watch(state, call).await?)))
        }
        ("", "delete") => delete::delete(state, call).await,
        ("", "deletecollection") => delete::delete_collection(state, call).await,
        ("scale", _) => sub::scale::handle(state, call).await,
        ("binding", _) => sub::binding::handle(state, call).await,
        ("eviction", _) => sub::eviction::handle(state, call).await,
        ("token", _) => sub::token::handle(state, call).await,
        ("finalize", _) => sub::finalize::handle(state, call).await,
        (_, "get") => read::get(state, call).await,
        (_, "update") => update::update(state, call).await,
        (_, "patch") => patch::patch(state, call).await,
        (_, verb) => Err(Status::method_not_supported(&call.info.group, &call.info.resource, verb)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::jwt::TokenSigner;
    use crate::config::Config;
    use crate::node::NoNodes;
    use crate::server::ApiServer;
    use crate::storage::objects::{Objects, Sealing};
    use serde_json::json;
    use skiff_identity::sealing::{Keyring, SealingKeys};

    /// Whoever answers with a list finds room for it first: until then nothing of it is opened, nor in another form.
    #[tokio::test]
    async fn a_list_holds_nothing_of_its_own() {
        let keys = Keyring::new(SealingKeys::generate().unwrap()).unwrap();
        let sealing = Sealing::new(keys, &["secrets".into()]).unwrap();
        let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
        config.controllers = false;
        let store = Objects::new(skiff_store::Store::in_memory().await, sealing);
        let server = ApiServer::new(config, store, Arc::new(NoNodes)).unwrap();
        server.ready().await;
        let (client, text) = (server.client(UserInfo::apiserver()), "x".repeat(5000));
        let secret = json!({"metadata": {"name": "s", "labels": {"a": "b"}}, "stringData": {"a": text}});
        let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}, "message": text});
        for (plural, object) in [("secrets", secret), ("events", event)] {
            let kind = skiff_api::kinds::by_resource("", "v1", plural).unwrap();
            let write = client.create(&kind, "default", object);
            assert!(size_of_val(&write) < 1024, "what waits for a write is small, or stacks overflow");
            write.await.unwrap();
        }
        let list = async |path: &str| {
            let (path, query) = path.split_once('?').unwrap_or((path, ""));
            let query = Query::parse(query);
            let info = RequestInfo::parse("GET", path, &query).unwrap();
            let (user, body, agent) = (UserInfo::apiserver(), Body::Empty, String::new());
            let mut call = call(server.kinds().now(), Asked { user, info, query, body, agent, fence: None }).unwrap();
            match answer(&server.state, &mut call).await.unwrap() {
                Answer::List(list) => list,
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
            assert!(found.items.own_bytes() > 5000, "{path}: what it will hold is known");
            assert_eq!(found.open().unwrap().shown().next().unwrap().decode()["metadata"]["name"], "s", "{path}");
        }
        let found = list("/apis/events.k8s.io/v1/events").await.open().unwrap();
        assert_eq!(found.items[0].api_version(), Some("v1"), "as it lies");
        assert_eq!(found.shown().next().unwrap().decode()["note"], text);
    }
}
