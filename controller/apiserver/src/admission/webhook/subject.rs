//! The attributes of a write, for matching webhook rules and selectors and for building AdmissionReviews.

use super::super::policy::RbacAuthorizer;
use super::super::{Admission, Operation};
use crate::admission::AdmissionChain;
use crate::custom::convert;
use crate::storage::keys;
use crate::storage::read::Consistency;
use crate::subresources::scale_form::{ScalePaths, scale_of, set};
use crate::verbs::delete_options::{DeleteOptions, options_body};
use skiff_api::admission::conditions::{AdmissionInput, AdmissionScope, Authorizer, MatchOutcome};
use skiff_api::admission::matching::{AdmissionAttributes, is_everything, selects};
use skiff_api::admission::review::ReviewRequest;
use skiff_api::admission::webhook::Webhook;
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_api::{Kind, meta};
use skiff_json::{Value, json};
use std::borrow::Cow;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A write that webhooks may match.
pub struct WebhookSubject<'a> {
    pub chain: &'a AdmissionChain,
    /// The kind in the request.
    pub kind: Arc<Kind>,
    kinds: Arc<Registry>,
    pub subresource: String,
    pub operation: &'static str,
    pub name: String,
    pub namespace: String,
    pub user: Value,
    pub options: Value,
    pub is_dry_run: bool,
    /// The old object, or null.
    pub old: Cow<'a, Value>,
    /// The `authorizer` variable of match conditions.
    authorizer: Arc<dyn Authorizer>,
    /// The object's Namespace, read on demand for namespace selectors.
    namespace_object: OnceCell<Value>,
}

impl<'a> WebhookSubject<'a> {
    /// Returns `None` for requests that are exempt from all webhooks.
    pub fn of(admission: &Admission<'a>, object: &Value) -> Result<Option<WebhookSubject<'a>>, Status> {
        let call = &*admission.call;
        let name = match call.info.path_name() {
            "" => meta::name(object),
            name => name,
        };
        let namespace = if call.kind.is("", "Namespace") { name } else { call.key_namespace() };
        let (options, is_dry_run) = match admission.operation {
            Operation::Delete => {
                let options = DeleteOptions::read(call)?;
                (delete_options(&options), options.dry_run)
            }
            Operation::Create => (write_options("CreateOptions", &call.query), call.dry_run()),
            Operation::Update => (write_options("UpdateOptions", &call.query), call.dry_run()),
            Operation::Connect => (Value::Null, false),
        };
        let subject = WebhookSubject {
            chain: admission.chain,
            kind: call.kind.clone(),
            kinds: call.kinds.clone(),
            subresource: call.info.subresource.clone(),
            operation: admission.operation.name(),
            name: name.into(),
            namespace: namespace.into(),
            user: call.user.to_value(),
            options,
            is_dry_run,
            old: Cow::Owned(Value::Null),
            authorizer: Arc::new(RbacAuthorizer {
                roles: admission.chain.authorizer.policy.clone(),
                user: call.user.clone(),
            }),
            namespace_object: OnceCell::new(),
        };
        let old = admission.old.map_or(Cow::Owned(Value::Null), |old| subject.endpoint_form(old));
        Ok(Some(WebhookSubject { old, ..subject }).filter(|subject| !subject.attributes().is_exempt()))
    }

    fn attributes(&self) -> AdmissionAttributes<'_> {
        AdmissionAttributes {
            operation: self.operation,
            kind: &self.kind,
            subresource: &self.subresource,
            namespace: &self.namespace,
            name: &self.name,
        }
    }

    /// The object as the endpoint represents it: a Scale for the `scale` subresource, otherwise the object itself.
    pub fn endpoint_form<'o>(&self, object: &'o Value) -> Cow<'o, Value> {
        match self.subresource.as_str() {
            "scale" if object.is_object() => Cow::Owned(scale_of(&ScalePaths::of(&self.kind), object)),
            _ => Cow::Borrowed(object),
        }
    }

    /// Writes the endpoint's representation back into the object.
    pub fn put_back(&self, object: &mut Value, mutated: Value) {
        match self.subresource.as_str() {
            "scale" => {
                let replicas = meta::i64_at(&mutated, &["spec", "replicas"]).unwrap_or(0);
                set(object, &ScalePaths::of(&self.kind).replicas, json!(replicas));
            }
            _ => *object = mutated,
        }
    }

    /// The kind and version to send to the webhook, or `None` if it does not match. `object` is in the endpoint's
    /// representation.
    pub async fn matching_kind(&self, webhook: &Webhook, object: &Value) -> Result<Option<Arc<Kind>>, Status> {
        let Some(kind) = webhook.covers(&self.attributes(), &self.kinds) else { return Ok(None) };
        let selector = &webhook.object_selector;
        let has_labels = |object: &Value| object.get("metadata").is_some() && selects(selector, object);
        if !is_everything(selector) && !has_labels(object) && !has_labels(&self.old) {
            return Ok(None);
        }
        if !is_everything(&webhook.namespace_selector) && !self.namespace.is_empty() {
            let namespace_object = self.namespace_object(object).await?;
            if !selects(&webhook.namespace_selector, namespace_object) {
                return Ok(None);
            }
        }
        Ok(self.conditions_hold(webhook, &kind, object).await?.then_some(kind))
    }

    /// Whether the webhook's `matchConditions` hold. `failurePolicy` applies to evaluation errors.
    async fn conditions_hold(&self, webhook: &Webhook, kind: &Kind, object: &Value) -> Result<bool, Status> {
        if webhook.conditions.is_empty() {
            return Ok(true);
        }
        let (object, old) = (self.convert_to(kind, object).await?, self.convert_to(kind, &self.old).await?);
        let request = self.admission_request("", kind, &object, &old).request();
        let seen = AdmissionInput { object: &object, old: &old, request: &request, authorizer: &self.authorizer };
        match webhook.conditions.evaluate(&mut AdmissionScope::of(&seen)) {
            MatchOutcome::Matches => Ok(true),
            MatchOutcome::NoMatch(_) => Ok(false),
            MatchOutcome::Error(_) if webhook.fails_open => Ok(false),
            MatchOutcome::Error(why) => Err(Status::forbidden(&self.kind.group, &self.kind.plural, &self.name, &why)),
        }
    }

    /// Builds the admission request, with the objects in the version of `kind`.
    pub fn admission_request<'q>(
        &'q self,
        uid: &'q str,
        kind: &'q Kind,
        object: &'q Value,
        old: &'q Value,
    ) -> ReviewRequest<'q> {
        ReviewRequest {
            uid,
            shown_as: kind,
            kind: &self.kind,
            subresource: &self.subresource,
            name: &self.name,
            namespace: &self.namespace,
            operation: self.operation,
            user: &self.user,
            object,
            old_object: old,
            is_dry_run: self.is_dry_run,
            options: &self.options,
        }
    }

    /// The Namespace whose labels are matched. For a write to a Namespace, that is the new object.
    async fn namespace_object(&self, object: &Value) -> Result<&Value, Status> {
        let read = async {
            if self.kind.is("", "Namespace") && object.is_object() {
                return Ok(object.clone());
            }
            let key = keys::object_of("", "namespaces", "", &self.namespace);
            let mut found = self.chain.context.read_key(&key, Consistency::Local).await?;
            if found.is_none() {
                found = self.chain.context.read_key(&key, Consistency::Linearizable).await?;
            }
            found.map(|found| found.decode()).ok_or_else(|| Status::not_found("", "namespaces", &self.namespace))
        };
        self.namespace_object.get_or_try_init(|| read).await
    }

    /// Converts an object to the version that a webhook matched.
    pub async fn convert_to(&self, kind: &Kind, object: &Value) -> Result<Value, Status> {
        match self.has_own_kind() {
            true => Ok(object.clone()),
            false => convert::value(&self.chain.converter, kind, object).await,
        }
    }

    /// Whether the subresource has its own kind, such as Binding, Scale or PodExecOptions.
    fn has_own_kind(&self) -> bool {
        self.kind.subresource(&self.subresource).is_some_and(|sub| sub.kind != self.kind.kind)
    }

    /// The kind whose schema applies to a mutated object, if there is one.
    pub fn schema_kind(&self, kind: &Arc<Kind>) -> Option<Arc<Kind>> {
        let Some(sub) = kind.subresource(&self.subresource).filter(|_| self.has_own_kind()) else {
            return Some(kind.clone());
        };
        let group = if sub.group.is_empty() { &kind.group } else { &sub.group };
        let version = if sub.version.is_empty() { &kind.version } else { &sub.version };
        self.kinds.for_subresource(group, version, &sub.kind)
    }
}

/// Builds CreateOptions or UpdateOptions from the query.
fn write_options(kind: &str, query: &crate::http::request::Query) -> Value {
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if query.has("dryRun") {
        options["dryRun"] = query.all("dryRun").collect();
    }
    for key in ["fieldManager", "fieldValidation"] {
        if let Some(value) = query.get(key).filter(|value| !value.is_empty()) {
            options[key] = json!(value);
        }
    }
    options
}

fn delete_options(options: &DeleteOptions) -> Value {
    let crate::call::Body::Value(mut options) = options_body(options) else { return Value::Null };
    options["apiVersion"] = json!("meta.k8s.io/v1");
    options
}
