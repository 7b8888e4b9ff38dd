//! In-process API client for controllers, the scheduler and the fleet service.
//!
//! Every call goes through the same pipeline as an external request: authorize, decode, default, admit, validate,
//! compare-and-swap. Only HTTP and TLS are skipped.

use crate::components::aggregate;
use crate::components::auth::authorize;
use crate::components::auth::rbac::Attributes;
use crate::components::auth::user::UserInfo;
use crate::components::call::delete_options::{DeleteOptions, options_body};
use crate::components::call::{Body, Call};
use crate::components::write_loops::{self, Attempt, Target};
use crate::config::environment::Environment;
use crate::handlers::dispatch::{self, RequestParts};
use crate::handlers::reply::Reply;
use crate::handlers::request_log;
use crate::handlers::request_trace::RequestTrace;
use crate::handlers::state::State;
use crate::handlers::verbs::patch;
use crate::handlers::watch::{WatchEvent, WatchStream};
use crate::protocol::http::request::{Query, RequestInfo};
use crate::storage::encode::Stored;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_store::{Revision, Term};
use skiff_types::meta;
use std::sync::Arc;

/// An API client that acts as one user. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    pub(crate) state: Arc<State>,
    user: UserInfo,
    agent: String,
    fence: Option<Term>,
}

/// Objects and the revision of the store at which they were read.
#[derive(Debug, Clone, Default)]
pub struct ListResult {
    pub items: Vec<Value>,
    pub revision: Revision,
}

/// The patch formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchType {
    Json,
    Merge,
    Strategic,
    /// Server-side apply; `force` takes over fields that others own.
    Apply {
        force: bool,
    },
}

impl PatchType {
    fn media(self) -> &'static str {
        match self {
            PatchType::Json => patch::JSON,
            PatchType::Merge => patch::MERGE,
            PatchType::Strategic => patch::STRATEGIC,
            PatchType::Apply { .. } => patch::APPLY,
        }
    }
}

/// Which objects to list or watch; all of a kind by default.
#[derive(Clone, Debug, Default)]
pub struct Select {
    /// Empty for all namespaces.
    pub namespace: String,
    /// As in a query: `app=web,tier!=cache`.
    pub labels: String,
    /// As in a query: `spec.nodeName=n1`.
    pub fields: String,
}

impl Select {
    pub fn all() -> Self {
        Select::default()
    }

    pub fn namespace(namespace: &str) -> Self {
        Select { namespace: namespace.into(), ..Default::default() }
    }

    pub fn fields(fields: &str) -> Self {
        Select { fields: fields.into(), ..Default::default() }
    }

    pub fn labels(namespace: &str, labels: &str) -> Self {
        Select { namespace: namespace.into(), labels: labels.into(), ..Default::default() }
    }
}

impl Client {
    pub(crate) fn new(state: Arc<State>, user: UserInfo) -> Self {
        let agent = user.name.rsplit(':').next().unwrap_or_default().to_string();
        Client { state, user, agent, fence: None }
    }

    /// A client whose writes are rejected once `term` ends, for work that only the leader may do.
    pub fn fenced(&self, term: Term) -> Self {
        Client { fence: Some(term), ..self.clone() }
    }

    /// The term that fences this client's writes.
    pub(crate) fn fence(&self) -> Option<Term> {
        self.fence
    }

    /// A client that uses `manager` as its field manager.
    pub fn with_manager(&self, manager: &str) -> Self {
        Client { agent: manager.into(), ..self.clone() }
    }

    pub fn user(&self) -> &UserInfo {
        &self.user
    }

    /// The server's clock and random number source.
    pub fn outside(&self) -> &Environment {
        &self.state.config.outside
    }

    /// The store's revision as this server knows it.
    pub fn revision(&self) -> Revision {
        self.state.store.revision()
    }

    #[allow(clippy::too_many_arguments, reason = "each is a part of the request")]
    fn run(
        &self,
        kind: &Kind,
        verb: &str,
        namespace: &str,
        name: &str,
        subresource: &str,
        query: Query,
        body: Body,
    ) -> BoxFuture<'_, Result<Reply, Status>> {
        let mut info = RequestInfo {
            verb: verb.into(),
            is_resource: true,
            path: String::new(),
            group: kind.group.clone(),
            version: kind.version.clone(),
            namespace: if kind.namespaced { namespace.into() } else { String::new() },
            resource: kind.plural.clone(),
            name: name.into(),
            subresource: subresource.into(),
            ..Default::default()
        };
        info.select(&query);

        let span = request_log::in_process_span(&info, &self.user);
        let request = async move {
            let logged = request_log::is_enabled().then(|| info.clone());
            let mut audit = RequestTrace::in_process(&self.state, &info, &self.user, &self.agent).await;
            let reply = self.reply(info, query, body, &mut audit).await;

            audit.finish_in_process(&reply);
            if let Some(info) = logged {
                request_log::finished(&info, reply.as_ref().map_or_else(Status::code, Reply::code));
            }
            reply
        };
        // Boxed because callers nest deeply, and each would otherwise hold the full future on its stack.
        request_log::in_span(span, Box::pin(request))
    }

    async fn reply(
        &self,
        info: RequestInfo,
        query: Query,
        body: Body,
        audit: &mut RequestTrace,
    ) -> Result<Reply, Status> {
        let attributes = Attributes::from(&info);
        let decision = authorize::decide(&self.state.authorizer, &self.user, &attributes).await?;
        audit.set_decision(&decision);
        authorize::enforce(decision, &self.user, &attributes)?;

        let user = self.user.clone();
        let agent = self.agent.clone();
        let fence = self.fence;
        let mut call: Call =
            dispatch::call(self.state.kinds(), RequestParts { user, info, query, body, agent, fence })?;

        audit.capture_request(&mut call);
        let reply = dispatch::reply(&self.state, &mut call).await;
        audit.collect_from(&mut call);
        reply
    }

    /// Rejects a controller's write that is paused in a loop. Returns `None` for a write that is not tracked.
    fn admit(&self, kind: &Kind, verb: &str, target: Target, content: &Value) -> Result<Option<Attempt>, Status> {
        if self.fence.is_none() || write_loops::is_exempt(kind, verb) {
            return Ok(None);
        }

        let attempt = self.state.write_loops().admit(target, content, self.state.now());
        let message = "backing off, because another writer keeps undoing this change; see the event WriteLoop";
        attempt.map(Some).ok_or_else(|| Status::too_many_requests(message, 1))
    }

    /// Executes an admitted write, and reports the loop that it may complete.
    async fn write(
        &self,
        kind: &Kind,
        attempt: Option<Attempt>,
        request: BoxFuture<'_, Result<Reply, Status>>,
    ) -> Result<Value, Status> {
        let Some(attempt) = attempt else { return value(request.await?) };
        let before = self.revision();
        let reply = request.await?;
        let is_created = reply.code() == 201;
        let object = value(reply)?;

        let has_changed = meta::resource_version(&object).parse().is_ok_and(|revision: Revision| revision > before);
        let uid = if is_created { "" } else { meta::uid(&object) };
        if has_changed && self.state.write_loops().record(attempt, uid, self.state.now()) {
            self.report_loop(kind, &object).await;
        }
        Ok(object)
    }

    async fn report_loop(&self, kind: &Kind, object: &Value) {
        let event = write_loops::event(kind, object, &self.user.name, self.state.now());
        let message = meta::str_at(&event, &["message"]);
        let namespace = meta::namespace(object);
        let name = meta::name(object);
        tracing::warn!(kind = kind.kind, namespace, name, "write loop: {message}");

        let Some(events) = skiff_api::kinds::by_resource("", "v1", "events") else { return };
        let client = Client { user: UserInfo::apiserver(), ..self.clone() };
        let body = Body::Value(event.clone());
        if let Err(status) =
            client.run(&events, "create", meta::namespace(&event), "", "", Query::default(), body).await
        {
            tracing::debug!("failed to write event: {}", status.message);
        }
    }

    pub async fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Value, Status> {
        value(self.run(kind, "get", namespace, name, "", Query::default(), Body::Empty).await?)
    }

    /// Reads a subresource, such as `scale` or `status`.
    pub async fn get_subresource(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        subresource: &str,
    ) -> Result<Value, Status> {
        value(self.run(kind, "get", namespace, name, subresource, Query::default(), Body::Empty).await?)
    }

    /// Returns `None` if the object does not exist.
    pub async fn find(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Value>, Status> {
        match self.get(kind, namespace, name).await {
            Ok(object) => Ok(Some(object)),
            Err(status) if status.code() == 404 => Ok(None),
            Err(status) => Err(status),
        }
    }

    pub async fn list(&self, kind: &Kind, select: &Select) -> Result<ListResult, Status> {
        let query = Query::of(&[("labelSelector", &select.labels), ("fieldSelector", &select.fields)]);
        match self.run(kind, "list", &select.namespace, "", "", query, Body::Empty).await? {
            Reply::List(list) => {
                let list = list.decrypt()?;
                Ok(ListResult {
                    items: list.converted().map(|stored| decode_with_type(kind, &stored)).collect(),
                    revision: list.revision,
                })
            }
            _ => Err(Status::internal_error("list returned an unexpected response type")),
        }
    }

    /// Watches for changes after `from`. With `from` 0, existing objects come first as additions, without a gap.
    pub async fn watch(&self, kind: &Kind, select: &Select, from: Revision) -> Result<WatchStream, Status> {
        let version = from.to_string();
        let query = Query::of(&[
            ("labelSelector", &select.labels),
            ("fieldSelector", &select.fields),
            ("resourceVersion", if from == 0 { "" } else { &version }),
            ("allowWatchBookmarks", "true"),
        ]);
        match self.run(kind, "watch", &select.namespace, "", "", query, Body::Empty).await? {
            Reply::Watch(stream) => Ok(*stream),
            _ => Err(Status::internal_error("watch returned an unexpected response type")),
        }
    }

    pub async fn create(&self, kind: &Kind, namespace: &str, object: Value) -> Result<Value, Status> {
        let name = Some(meta::name(&object)).filter(|name| !name.is_empty()).unwrap_or(meta::generate_name(&object));
        let attempt = self.admit(kind, "create", Target::new(kind, namespace, name, ""), &object)?;
        let request = self.run(kind, "create", namespace, "", "", Query::default(), Body::Value(object));
        self.write(kind, attempt, request).await
    }

    /// Returns the error that this user's creation of the object would get, and stores nothing.
    pub async fn dry_run_create(
        &self,
        user: UserInfo,
        kind: &Kind,
        namespace: &str,
        object: Value,
    ) -> Result<(), Status> {
        let client = Client { user, ..self.clone() };
        client
            .run(kind, "create", namespace, "", "", Query::of(&[("dryRun", "All")]), Body::Value(object))
            .await
            .map(drop)
    }

    /// Replaces an object. If it has a resourceVersion, that must be the current one.
    pub async fn update(&self, kind: &Kind, namespace: &str, object: Value) -> Result<Value, Status> {
        self.update_subresource(kind, namespace, "", object).await
    }

    /// Replaces the status of an object.
    pub async fn update_status(&self, kind: &Kind, namespace: &str, object: Value) -> Result<Value, Status> {
        self.update_subresource(kind, namespace, "status", object).await
    }

    /// Replaces a subresource, such as `status` or `scale`.
    pub async fn update_subresource(
        &self,
        kind: &Kind,
        namespace: &str,
        subresource: &str,
        object: Value,
    ) -> Result<Value, Status> {
        let name = meta::name(&object).to_string();
        let attempt = self.admit(kind, "update", Target::new(kind, namespace, &name, subresource), &object)?;
        let request = self.run(kind, "update", namespace, &name, subresource, Query::default(), Body::Value(object));
        self.write(kind, attempt, request).await
    }

    /// `subresource` is empty, or for example `status`.
    pub async fn patch(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        subresource: &str,
        patch_type: PatchType,
        patch: &Value,
    ) -> Result<Value, Status> {
        let mut query = Query::default();
        if let PatchType::Apply { force } = patch_type {
            query.set("fieldManager", &self.agent);
            query.set("force", if force { "true" } else { "false" });
        }
        let body = Body::Raw { bytes: Bytes::from(patch.to_string()), media: patch_type.media().into() };
        let attempt = self.admit(kind, "patch", Target::new(kind, namespace, name, subresource), patch)?;
        self.write(kind, attempt, self.run(kind, "patch", namespace, name, subresource, query, body)).await
    }

    /// Returns the object if its deletion is still pending, otherwise a success Status.
    pub async fn delete(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<Value, Status> {
        self.state.write_loops().forget(Target::new(kind, namespace, name, ""));
        value(self.run(kind, "delete", namespace, name, "", Query::default(), options_body(options)).await?)
    }

    pub async fn delete_collection(&self, kind: &Kind, select: &Select, options: &DeleteOptions) -> Result<(), Status> {
        let query = Query::of(&[("labelSelector", &select.labels), ("fieldSelector", &select.fields)]);
        self.run(kind, "deletecollection", &select.namespace, "", "", query, options_body(options)).await.map(|_| ())
    }

    /// Assigns a pod to a node. `uid` guards against another pod of the same name; empty for none.
    pub async fn bind(&self, namespace: &str, pod: &str, uid: &str, node: &str) -> Result<(), Status> {
        let kind = builtin("", "pods")?;
        let mut binding = json!({
            "kind": "Binding", "apiVersion": "v1",
            "metadata": {"name": pod, "namespace": namespace},
            "target": {"kind": "Node", "name": node},
        });
        if !uid.is_empty() {
            binding["metadata"]["uid"] = json!(uid);
        }
        self.run(&kind, "create", namespace, pod, "binding", Query::default(), Body::Value(binding)).await.map(|_| ())
    }

    /// Deletes a pod if its PodDisruptionBudgets allow it.
    pub async fn evict(&self, namespace: &str, pod: &str, options: &DeleteOptions) -> Result<(), Status> {
        let kind = builtin("", "pods")?;
        let Body::Value(delete) = options_body(options) else { return Ok(()) };
        let eviction = json!({
            "kind": "Eviction", "apiVersion": "policy/v1",
            "metadata": {"name": pod, "namespace": namespace},
            "deleteOptions": delete,
        });
        self.run(&kind, "create", namespace, pod, "eviction", Query::default(), Body::Value(eviction)).await.map(|_| ())
    }

    /// Deletes everything that aggregated API servers (APIServices) store in a namespace.
    ///
    /// # Errors
    /// Some objects remain, or a server does not respond.
    pub async fn delete_aggregated(&self, namespace: &str) -> Result<(), Status> {
        aggregate::delete_content(&self.state.aggregator, &self.user, namespace).await
    }

    /// Removes the `kubernetes` finalizer of a namespace that is empty.
    pub async fn finalize_namespace(&self, namespace: Value) -> Result<Value, Status> {
        let kind = builtin("", "namespaces")?;
        let name = meta::name(&namespace).to_string();
        value(self.run(&kind, "update", "", &name, "finalize", Query::default(), Body::Value(namespace)).await?)
    }

    /// Requests a service account token through the `token` subresource.
    pub async fn token(&self, namespace: &str, account: &str, request: Value) -> Result<Value, Status> {
        let kind = builtin("", "serviceaccounts")?;
        value(self.run(&kind, "create", namespace, account, "token", Query::default(), Body::Value(request)).await?)
    }
}

fn builtin(group: &str, resource: &str) -> Result<Arc<Kind>, Status> {
    skiff_api::kinds::by_resource(group, "v1", resource).ok_or_else(Status::no_such_resource)
}

fn value(reply: Reply) -> Result<Value, Status> {
    match reply {
        Reply::Object { kind, object, .. } => Ok(decode_with_type(&kind, &object)),
        Reply::Value { value, .. } => Ok(value),
        Reply::List(_) | Reply::Watch(_) => Err(Status::internal_error("one object was expected")),
    }
}

/// Decodes an object and sets its `kind` and `apiVersion`.
fn decode_with_type(kind: &Kind, object: &Stored) -> Value {
    let mut value = object.decode();
    value["kind"] = json!(kind.kind);
    value["apiVersion"] = json!(kind.api_version());
    value
}

/// A decoded watch event.
#[derive(Debug, Clone)]
#[allow(clippy::large_enum_variant, reason = "a failure ends the watch; boxing it would only clutter")]
pub enum Event {
    Added(Value),
    Modified(Value),
    Deleted(Value),
    /// All events up to this revision have been delivered.
    Bookmark(Revision),
    /// The watch ended; the caller must relist.
    Failed(Status),
}

/// The next decoded event, or `None` when the watch has ended.
pub async fn next_event(stream: &mut WatchStream) -> Option<Event> {
    use crate::handlers::watch::Change;
    let event = stream.next().await?;
    Some(match event {
        WatchEvent::Change { change, object } => {
            let value = decode_with_type(&stream.kind, &object);
            match change {
                Change::Added => Event::Added(value),
                Change::Modified => Event::Modified(value),
                Change::Deleted => Event::Deleted(value),
            }
        }
        WatchEvent::Bookmark { revision, .. } => Event::Bookmark(revision),
        WatchEvent::Error(status) => Event::Failed(status),
    })
}
