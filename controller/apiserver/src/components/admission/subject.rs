//! A request as webhooks and admission policies see it. Both use this one description, so they cannot disagree.

use super::authorizer::RbacAuthorizer;
use super::chain::AdmissionChain;
use super::operation::Operation;
use super::request::Admission;
use crate::components::call::Body;
use crate::components::call::delete_options::{DeleteOptions, options_body};
use crate::components::call::metadata;
use crate::components::call::scale_form::{ScalePaths, scale_of, set};
use crate::components::custom::convert;
use crate::protocol::http::request::Query;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::Kind;
use skiff_api::admission::conditions::Authorizer;
use skiff_api::admission::matching::AdmissionAttributes;
use skiff_api::admission::review::ReviewRequest;
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::borrow::Cow;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A request that webhooks and policies may match.
pub struct Subject<'a> {
    pub chain: &'a AdmissionChain,
    /// The kind in the request.
    pub kind: Arc<Kind>,
    pub kinds: Arc<Registry>,
    pub subresource: String,
    pub operation: &'static str,
    pub name: String,
    pub namespace: String,
    pub user: Value,
    pub options: Value,
    pub is_dry_run: bool,
    /// The old object, or null.
    pub old: Cow<'a, Value>,
    /// The `authorizer` variable of expressions.
    pub authorizer: Arc<dyn Authorizer>,
    /// The object's Namespace, read on demand for namespace selectors.
    namespace_object: OnceCell<Option<Value>>,
}

impl<'a> Subject<'a> {
    /// Returns `None` for requests that are exempt from all webhooks and policies.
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
                (delete_options(&options), options.dry_run)
            }
            Operation::Create => (write_options("CreateOptions", &call.query), call.dry_run()),
            Operation::Update => (write_options("UpdateOptions", &call.query), call.dry_run()),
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
            authorizer: Arc::new(RbacAuthorizer {
                roles: admission.chain.authorizer.policy.clone(),
                user: call.user.clone(),
            }),
            namespace_object: OnceCell::new(),
        };

        let old = admission.old.map_or(Cow::Owned(Value::Null), |old| subject.endpoint_form(old));
        Ok(Some(Subject { old, ..subject }).filter(|subject| !subject.attributes().is_exempt()))
    }

    pub fn attributes(&self) -> AdmissionAttributes<'_> {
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

    /// Writes the endpoint's mutated representation back into the object.
    pub fn put_back(&self, admission: &mut Admission<'_>, object: &mut Value, mutated: Value) {
        match self.subresource.as_str() {
            "scale" => {
                let replicas = meta::i64_at(&mutated, &["spec", "replicas"]).unwrap_or(0);
                set(object, &ScalePaths::of(&self.kind).replicas, json!(replicas));
            }
            _ => *object = mutated,
        }

        if let (Some(old), Operation::Update) = (admission.old, admission.operation) {
            metadata::preserve_system_fields(object, old);
        }
        metadata::dedupe_owners(admission.call, object);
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

    /// The Namespace whose labels are matched, if it exists. For a write to a Namespace, that is the new object.
    pub async fn namespace_object(&self, object: &Value) -> Result<Option<&Value>, Status> {
        let read = async {
            if self.kind.is("", "Namespace") && object.is_object() {
                return Ok(Some(object.clone()));
            }
            let key = keys::object_of("", "namespaces", "", &self.namespace);
            let mut stored = self.chain.context.read_key(&key, Consistency::Local).await?;
            if stored.is_none() {
                stored = self.chain.context.read_key(&key, Consistency::Linearizable).await?;
            }
            Ok::<_, Status>(stored.map(|stored| stored.decode()))
        };
        Ok(self.namespace_object.get_or_try_init(|| read).await?.as_ref())
    }

    /// Converts an object to the version that a webhook or policy matched.
    pub async fn convert_to(&self, kind: &Kind, object: &Value) -> Result<Value, Status> {
        if self.has_own_kind() { Ok(object.clone()) } else { convert::value(&self.chain.converter, kind, object).await }
    }

    /// Whether the subresource has its own kind, such as Binding, Scale or PodExecOptions.
    fn has_own_kind(&self) -> bool {
        self.kind.subresource(&self.subresource).is_some_and(|subresource| subresource.kind != self.kind.kind)
    }

    /// The kind whose schema applies to a mutated object, if there is one.
    pub fn schema_kind(&self, kind: &Arc<Kind>) -> Option<Arc<Kind>> {
        let Some(subresource) = kind.subresource(&self.subresource).filter(|_| self.has_own_kind()) else {
            return Some(kind.clone());
        };
        let group = if subresource.group.is_empty() { &kind.group } else { &subresource.group };
        let version = if subresource.version.is_empty() { &kind.version } else { &subresource.version };
        self.kinds.for_subresource(group, version, &subresource.kind)
    }
}

/// Builds CreateOptions or UpdateOptions from the query.
fn write_options(kind: &str, query: &Query) -> Value {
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
    let Body::Value(mut options) = options_body(options) else { return Value::Null };
    options["apiVersion"] = json!("meta.k8s.io/v1");
    options
}
