//! One write as it is seen by the rules and selectors of webhooks, and as it is shown to them.

use super::super::policy::Roles;
use super::super::{Admission, Operation};
use crate::admission::AdmissionChain;
use crate::custom::convert;
use crate::storage::keys;
use crate::storage::read::Fresh;
use crate::sub::scale_form::{Places, scale_of, set};
use crate::verbs::deletion::{DeleteOptions, options_body};
use serde_json::{Value, json};
use skiff_api::admission::conditions::{Authorizer, Outcome, Seen, Sight};
use skiff_api::admission::matching::{Asked, is_everything, selects};
use skiff_api::admission::review::Question;
use skiff_api::admission::webhook::Webhook;
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_api::{Kind, meta};
use std::borrow::Cow;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A write that webhooks may be for.
pub struct Subject<'a> {
    pub chain: &'a AdmissionChain,
    /// The kind that the client writes by.
    pub kind: Arc<Kind>,
    kinds: Arc<Registry>,
    pub subresource: String,
    pub operation: &'static str,
    pub name: String,
    pub namespace: String,
    pub user: Value,
    pub options: Value,
    pub is_dry_run: bool,
    /// Null where there is none.
    pub old: Cow<'a, Value>,
    /// Whom match conditions ask what the user may do.
    authorizer: Arc<dyn Authorizer>,
    /// The Namespace that it is in, read when a selector asks for it.
    home: OnceCell<Value>,
}

impl<'a> Subject<'a> {
    /// None where no webhook is ever asked.
    pub fn of(admission: &Admission<'a>, object: &Value) -> Result<Option<Subject<'a>>, Status> {
        let call = &*admission.call;
        let name = match call.info.path_name() {
            "" => meta::name(object),
            name => name,
        };
        let namespace = if call.kind.is("", "Namespace") { name } else { call.key_namespace() };
        let (options, is_dry_run) = match admission.operation {
            Operation::Delete => {
                let options = DeleteOptions::read(call)?;
                (deletion(&options), options.dry_run)
            }
            Operation::Create => (written("CreateOptions", &call.query), call.dry_run()),
            Operation::Update => (written("UpdateOptions", &call.query), call.dry_run()),
            Operation::Connect => (Value::Null, false),
        };
        let subject = Subject {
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
            authorizer: Arc::new(Roles { roles: admission.chain.authorizer.policy.clone(), user: call.user.clone() }),
            home: OnceCell::new(),
        };
        let old = admission.old.map_or(Cow::Owned(Value::Null), |old| subject.form(old));
        Ok(Some(Subject { old, ..subject }).filter(|subject| !subject.asked().is_exempt()))
    }

    fn asked(&self) -> Asked<'_> {
        Asked {
            operation: self.operation,
            kind: &self.kind,
            subresource: &self.subresource,
            namespace: &self.namespace,
            name: &self.name,
        }
    }

    /// What the path speaks of an object: a Scale below `scale`, otherwise the object.
    pub fn form<'o>(&self, object: &'o Value) -> Cow<'o, Value> {
        match self.subresource.as_str() {
            "scale" if object.is_object() => Cow::Owned(scale_of(&Places::of(&self.kind), object)),
            _ => Cow::Borrowed(object),
        }
    }

    /// Puts what the path speaks back into the object.
    pub fn put_back(&self, object: &mut Value, spoken: Value) {
        match self.subresource.as_str() {
            "scale" => {
                let replicas = meta::i64_at(&spoken, &["spec", "replicas"]).unwrap_or(0);
                set(object, &Places::of(&self.kind).replicas, json!(replicas));
            }
            _ => *object = spoken,
        }
    }

    /// The kind in whose form the webhook is to see the write; None where it is not for it. `object` is in the path's form.
    pub async fn concerns(&self, webhook: &Webhook, object: &Value) -> Result<Option<Arc<Kind>>, Status> {
        let Some(kind) = webhook.covers(&self.asked(), &self.kinds) else { return Ok(None) };
        let selector = &webhook.object_selector;
        let has_labels = |object: &Value| object.get("metadata").is_some() && selects(selector, object);
        if !is_everything(selector) && !has_labels(object) && !has_labels(&self.old) {
            return Ok(None);
        }
        if !is_everything(&webhook.namespace_selector) && !self.namespace.is_empty() {
            let home = self.home(object).await?;
            if !selects(&webhook.namespace_selector, home) {
                return Ok(None);
            }
        }
        Ok(self.conditions_hold(webhook, &kind, object).await?.then_some(kind))
    }

    /// Whether the webhook's `matchConditions` hold. One that cannot be asked is the matter of its `failurePolicy`.
    async fn conditions_hold(&self, webhook: &Webhook, kind: &Kind, object: &Value) -> Result<bool, Status> {
        if webhook.conditions.is_empty() {
            return Ok(true);
        }
        let (object, old) = (self.shown(kind, object).await?, self.shown(kind, &self.old).await?);
        let request = self.question("", kind, &object, &old).request();
        let seen = Seen { object: &object, old: &old, request: &request, authorizer: &self.authorizer };
        match webhook.conditions.judge(&mut Sight::of(&seen)) {
            Outcome::Matches => Ok(true),
            Outcome::Differs(_) => Ok(false),
            Outcome::Unclear(_) if webhook.fails_open => Ok(false),
            Outcome::Unclear(why) => Err(Status::forbidden(&self.kind.group, &self.kind.plural, &self.name, &why)),
        }
    }

    /// What a webhook is asked, with the objects in the form of `kind`.
    pub fn question<'q>(&'q self, uid: &'q str, kind: &'q Kind, object: &'q Value, old: &'q Value) -> Question<'q> {
        Question {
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

    /// The Namespace whose labels count: of one that is written itself, those that it will have.
    async fn home(&self, object: &Value) -> Result<&Value, Status> {
        let read = async {
            if self.kind.is("", "Namespace") && object.is_object() {
                return Ok(object.clone());
            }
            let key = keys::object_of("", "namespaces", "", &self.namespace);
            let mut found = self.chain.context.read_key(&key, Fresh::Local).await?;
            if found.is_none() {
                found = self.chain.context.read_key(&key, Fresh::Linearizable).await?;
            }
            found.map(|found| found.decode()).ok_or_else(|| Status::not_found("", "namespaces", &self.namespace))
        };
        self.home.get_or_try_init(|| read).await
    }

    /// An object of the path in the form of a kind that covers the write.
    pub async fn shown(&self, kind: &Kind, object: &Value) -> Result<Value, Status> {
        match self.speaks_other() {
            true => Ok(object.clone()),
            false => convert::value(&self.chain.converter, kind, object).await,
        }
    }

    /// Whether the path speaks another kind than that of its objects: a Binding, a Scale, the options of an exec.
    fn speaks_other(&self) -> bool {
        self.kind.subresource(&self.subresource).is_some_and(|sub| sub.kind != self.kind.kind)
    }

    /// The kind by whose schema a changed object is read; None where there is no schema for what the path speaks.
    pub fn read_as(&self, kind: &Arc<Kind>) -> Option<Arc<Kind>> {
        let Some(sub) = kind.subresource(&self.subresource).filter(|_| self.speaks_other()) else {
            return Some(kind.clone());
        };
        let group = if sub.group.is_empty() { &kind.group } else { &sub.group };
        let version = if sub.version.is_empty() { &kind.version } else { &sub.version };
        self.kinds.spoken(group, version, &sub.kind)
    }
}

/// The options of a write, as its query has them.
fn written(kind: &str, query: &crate::http::request::Query) -> Value {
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

fn deletion(options: &DeleteOptions) -> Value {
    let crate::call::Body::Value(mut options) = options_body(options) else { return Value::Null };
    options["apiVersion"] = json!("meta.k8s.io/v1");
    options
}
