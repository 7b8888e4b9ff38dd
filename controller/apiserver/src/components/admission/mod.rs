//! Admission control: rules for authorized, well-formed writes that look beyond the object itself.
//!
//! There are two phases, as upstream: [`Admission::mutate`] may change the object, and [`Admission::validate`] may only
//! reject it. Each rule has its own file. Validating webhooks run last, in [`Admission::call_validating_webhooks`].

mod allowances;
mod authorizer;
mod certificates;
mod chain;
mod classes;
pub mod deployers;
mod escalation;
pub mod host_claims;
pub mod key_writers;
mod large_pods;
mod limits;
mod list_limits;
mod namespace;
mod namespace_size;
mod networking;
pub mod node;
mod operation;
mod optional;
mod optional_steps;
mod pod;
mod pod_secrets;
mod pod_security;
pub mod policy;
pub mod policy_cache;
mod pool_shares;
mod published_ports;
pub mod quota;
mod request;
mod resize;
pub mod rollback_report;
mod subject;
mod webhook;
pub mod webhook_cache;

use super::call::Call;
use skiff_api::admission::webhook::Reinvocation;
use skiff_api::status::Status;
use skiff_json::Value;

pub use chain::AdmissionChain;
pub use namespace::check_target_namespace;
pub use operation::Operation;
pub use optional::AdmissionOptions;
pub use request::Admission;

/// Runs admission for a stream or proxy request. Changes to its options are applied to the query.
pub async fn connect(chain: &AdmissionChain, call: &mut Call) -> Result<(), Status> {
    let kind =
        call.kind.subresource(&call.info.subresource).map(|subresource| subresource.kind.clone()).unwrap_or_default();
    let original = webhook::options(&kind, &call.query);
    let mut options = original.clone();
    let mut admission = Admission { chain, call, operation: Operation::Connect, old: None };
    deployers::check_stream(&admission).await?;
    let reviewed = admission.review(&mut options).await;
    call.log_audit_annotations();
    reviewed?;
    if options != original {
        webhook::set_options(&kind, &mut call.query, &options);
    }
    Ok(())
}

impl Admission<'_> {
    /// Runs the mutating phase: built-in defaults, policies and webhooks.
    pub async fn mutate(&mut self, object: &mut Value) -> Result<(), Status> {
        self.apply_builtin_mutations(object).await?;
        // Apply defaults to policy additions too, so that an added container gets its limits and token.
        if policy::mutate(self, object, false).await? {
            self.apply_builtin_mutations(object).await?;
        }

        let mut rounds = Reinvocation::default();
        webhook::mutate(self, object, &mut rounds).await?;
        if rounds.begin_second() {
            let before = object.clone();
            self.apply_builtin_mutations(object).await?;
            if policy::mutate(self, object, true).await? {
                self.apply_builtin_mutations(object).await?;
            }
            if *object != before {
                rounds.changed();
            }
            webhook::mutate(self, object, &mut rounds).await?;
        }

        let kind = self.call.kind.clone();
        key_writers::enforce(self, &kind, object).await?;
        rollback_report::end_on_deploy(self, object);
        Ok(())
    }

    /// Runs policies and webhooks for an object that is not stored under the call's kind: a deletion (null), a Binding,
    /// an Eviction, a TokenRequest or stream options.
    pub async fn review(&mut self, object: &mut Value) -> Result<(), Status> {
        policy::mutate(self, object, false).await?;
        let mut rounds = Reinvocation::default();
        webhook::mutate(self, object, &mut rounds).await?;
        if rounds.begin_second() {
            if policy::mutate(self, object, true).await? {
                rounds.changed();
            }
            webhook::mutate(self, object, &mut rounds).await?;
        }

        policy::validate(self, object).await?;
        self.call_validating_webhooks(object).await
    }

    /// Calls the validating webhooks, after [`Admission::validate`] has passed.
    pub async fn call_validating_webhooks(&mut self, object: &Value) -> Result<(), Status> {
        webhook::validate(self, object).await
    }

    /// Applies the built-in mutations. Idempotent.
    async fn apply_builtin_mutations(&mut self, object: &mut Value) -> Result<(), Status> {
        let is_main_resource = self.call.info.subresource.is_empty();
        let is_create = self.operation == Operation::Create;

        namespace::label(self, object);
        limits::apply_defaults(self, object).await?;
        certificates::stamp(self, object, self.chain.context.now());

        if is_main_resource && self.call.kind.is("", "Pod") {
            if is_create {
                pod::service_account(self, object).await?;
                pod::priority(self, object).await?;
            }
            pod::default_tolerations(object);
            optional_steps::mutate(self, object).await?;
            if is_create {
                classes::runtime_class(self, object).await?;
            }
        }

        if is_main_resource && is_create && self.call.kind.is("", "Node") {
            node::taint_until_ready(object);
        }
        if is_create {
            classes::default_class(self, object).await?;
            self.set_requester(object);
        }

        Ok(())
    }

    /// Runs the validating phase: built-in rules and policies.
    pub async fn validate(&mut self, object: &Value) -> Result<(), Status> {
        self.check_builtin_rules(object).await?;
        policy::validate(self, object).await
    }

    /// Runs the built-in rules. For deletions, `object` is null.
    pub async fn check_builtin_rules(&mut self, object: &Value) -> Result<(), Status> {
        skiff_objects::size::check(object, self.old)?;
        list_limits::check(self, object)?;
        large_pods::check(self, object).await?;
        namespace_size::check(self, object).await?;
        namespace::protect_system_namespaces(self)?;
        node::restrict(self, object).await?;
        limits::check(self, object).await?;
        pod_secrets::check(self, object).await?;
        pod_security::check(self, object).await?;
        deployers::check_write(self, object).await?;
        optional_steps::check(self, object)?;
        classes::one_default_priority(self, object).await?;
        classes::check_expansion(self, object).await?;
        classes::overhead(self, object).await?;
        resize::check(self, object).await?;
        networking::check(self, object).await?;
        pool_shares::check(self, object).await?;
        published_ports::check(self, object).await?;
        certificates::check(self, object).await?;
        escalation::check_escalation(self, object).await
    }

    /// Sets the requester of a CertificateSigningRequest to the authenticated user, overriding the client's values.
    fn set_requester(&self, object: &mut Value) {
        if !self.call.kind.is("certificates.k8s.io", "CertificateSigningRequest") || !object["spec"].is_object() {
            return;
        }
        let user = self.call.user.to_value();
        for key in ["username", "uid", "groups", "extra"] {
            match user.get(key).filter(|value| !value.is_null()) {
                Some(value) => object["spec"][key] = value.clone(),
                None => {
                    object["spec"].as_object_mut().and_then(|spec| spec.shift_remove(key));
                }
            }
        }
    }

    /// Builds a 403 error for this write.
    pub fn forbidden(&self, name: &str, reason: &str) -> Status {
        Status::forbidden(&self.call.kind.group, &self.call.kind.plural, name, reason)
    }
}
