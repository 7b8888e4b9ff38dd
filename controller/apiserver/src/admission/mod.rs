//! What the cluster says to a write that is allowed and well formed: rules that look beyond the object itself.
//!
//! Two rounds, as in the reference server: [`Admission::mutate`] may complete the object, [`Admission::validate`] only
//! refuses. Each rule has its file. Then others are asked, whom the cluster's users have named: [`Admission::ask`].

mod certificates;
mod chain;
mod classes;
mod grants;
mod host_claims;
mod limits;
mod namespace;
mod networking;
pub mod node;
mod operation;
mod optional;
mod optional_steps;
mod pod;
mod pod_secrets;
mod pod_security;
pub mod policy;
pub mod quota;
mod request;
mod webhook;

use crate::call::Call;

use serde_json::Value;
use skiff_api::admission::webhook::Rounds;
use skiff_api::status::Status;

pub use chain::AdmissionChain;
pub use namespace::namespace_of_new;
pub use operation::Operation;
pub use optional::AdmissionOptions;
pub use request::Admission;

/// Asks about a stream or a proxy; what webhooks change of its options is asked for from then on.
pub async fn connect(chain: &AdmissionChain, call: &mut Call) -> Result<(), Status> {
    let kind = call.kind.subresource(&call.info.subresource).map(|sub| sub.kind.clone()).unwrap_or_default();
    let before = webhook::options(&kind, &call.query);
    let mut options = before.clone();
    let mut admission = Admission { chain, call, operation: Operation::Connect, old: None };
    let reviewed = match admission.review(&mut options).await {
        Ok(()) => policy::validate(&mut admission, &options).await,
        refused => refused,
    };
    call.tell_audit();
    reviewed?;
    if options != before {
        webhook::set_options(&kind, &mut call.query, &options);
    }
    Ok(())
}

impl Admission<'_> {
    /// Completes the object, and has webhooks change it, or refuses it.
    pub async fn mutate(&mut self, object: &mut Value) -> Result<(), Status> {
        self.complete(object).await?;
        // What a policy adds is completed like the rest: a container gets its limits and its token.
        if policy::mutate(self, object, false).await? {
            self.complete(object).await?;
        }
        let mut rounds = Rounds::default();
        webhook::mutate(self, object, &mut rounds).await?;
        if rounds.begin_second() {
            let before = object.clone();
            self.complete(object).await?;
            if policy::mutate(self, object, true).await? {
                self.complete(object).await?;
            }
            if *object != before {
                rounds.changed();
            }
            webhook::mutate(self, object, &mut rounds).await?;
        }
        host_claims::stamp(self, object).await
    }

    /// Asks about what is not stored under the kind of the call: a deletion (null), a Binding, an Eviction, the options of a stream.
    pub async fn review(&mut self, object: &mut Value) -> Result<(), Status> {
        let mut rounds = Rounds::default();
        webhook::mutate(self, object, &mut rounds).await?;
        if rounds.begin_second() {
            webhook::mutate(self, object, &mut rounds).await?;
        }
        self.ask(object).await
    }

    /// Asks others whether what passed [`Admission::validate`] may be written.
    pub async fn ask(&mut self, object: &Value) -> Result<(), Status> {
        webhook::validate(self, object).await
    }

    /// What the cluster itself adds. Applying it twice changes nothing.
    async fn complete(&mut self, object: &mut Value) -> Result<(), Status> {
        let main = self.call.info.subresource.is_empty();
        let creates = self.operation == Operation::Create;
        namespace::label(self, object);
        limits::fill(self, object).await?;
        certificates::stamp(self, object, self.chain.context.now());
        if main && self.call.kind.is("", "Pod") {
            if creates {
                pod::service_account(self, object).await?;
                pod::priority(self, object).await?;
            }
            pod::default_tolerations(object);
            optional_steps::complete(self, object).await?;
            if creates {
                classes::runtime_class(self, object).await?;
            }
        }
        if main && creates && self.call.kind.is("", "Node") {
            node::taint_until_ready(object);
        }
        if creates {
            classes::default_class(self, object).await?;
            self.note_requester(object);
        }
        Ok(())
    }

    /// Refuses what may not be. For deletions `object` is null.
    pub async fn validate(&mut self, object: &Value) -> Result<(), Status> {
        skiff_api::size::check(object, self.old)?;
        namespace::refuse_immortal(self)?;
        node::restrict(self, object).await?;
        limits::check(self, object).await?;
        pod_secrets::check(self, object).await?;
        pod_security::check(self, object).await?;
        optional_steps::check(self, object)?;
        classes::one_default_priority(self, object).await?;
        classes::growth(self, object).await?;
        classes::overhead(self, object).await?;
        networking::check(self, object).await?;
        certificates::check(self, object).await?;
        grants::refuse_escalation(self, object).await?;
        policy::validate(self, object).await
    }

    /// A certificate is asked for in the name of whoever asks, whatever the request says.
    fn note_requester(&self, object: &mut Value) {
        if !self.call.kind.is("certificates.k8s.io", "CertificateSigningRequest") || !object["spec"].is_object() {
            return;
        }
        let user = self.call.user.to_value();
        for key in ["username", "uid", "groups", "extra"] {
            match user.get(key).filter(|v| !v.is_null()) {
                Some(value) => object["spec"][key] = value.clone(),
                None => drop(object["spec"].as_object_mut().and_then(|spec| spec.shift_remove(key))),
            }
        }
    }

    /// The refusal of this write.
    pub fn forbidden(&self, name: &str, why: &str) -> Status {
        Status::forbidden(&self.call.kind.group, &self.call.kind.plural, name, why)
    }
}
