//! Calls one admission webhook and applies its failure policy.

use super::super::Admission;
use super::super::subject::Subject;
use crate::components::call::metadata::new_uid;
use crate::components::metrics;
use crate::outbound::dialer::WebhookRequest;
use skiff_api::Kind;
use skiff_api::admission::review::{self, ReviewCall, ReviewResponse};
use skiff_api::admission::webhook::Webhook;
use skiff_api::status::Status;
use skiff_json::Value;
use std::time::{Duration, Instant};

/// An object has at most 3 MiB, and base64 makes a patch a third longer.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The admission phase, with upstream's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Admit,
    Validate,
}

impl Phase {
    fn name(self) -> &'static str {
        match self {
            Phase::Admit => "admit",
            Phase::Validate => "validating",
        }
    }

    /// The audit annotation key for a webhook that failed open.
    fn failed_open(self) -> &'static str {
        match self {
            Phase::Admit => "failed-open.mutation.webhook.admission.k8s.io",
            Phase::Validate => "failed-open.validating.webhook.admission.k8s.io",
        }
    }
}

/// Why a webhook call produced no verdict.
#[derive(Debug)]
enum Failure {
    /// The call failed; `failurePolicy` applies.
    CallFailed { code: u16, reason: String },
    /// The write is rejected regardless of `failurePolicy`.
    Rejected(Box<Status>),
}

fn rejected(status: Status) -> Failure {
    Failure::Rejected(Box::new(status))
}

/// The result of one webhook call.
#[derive(Debug)]
pub struct WebhookCall {
    phase: Phase,
    operation: &'static str,
    took: Duration,
    outcome: Result<ReviewResponse, Failure>,
}

/// Calls the webhook with the object in the version of `kind`.
pub async fn invoke(
    subject: &Subject<'_>,
    webhook: &Webhook,
    kind: &Kind,
    object: &Value,
    phase: Phase,
) -> WebhookCall {
    let started_at = Instant::now();
    let outcome = outcome(subject, webhook, kind, object, phase).await;
    WebhookCall { phase, operation: subject.operation, took: started_at.elapsed(), outcome }
}

async fn outcome(
    subject: &Subject<'_>,
    webhook: &Webhook,
    kind: &Kind,
    object: &Value,
    phase: Phase,
) -> Result<ReviewResponse, Failure> {
    if subject.is_dry_run && !webhook.takes_dry_runs {
        return Err(rejected(review::no_dry_run(&webhook.name)));
    }

    let call_failed = |code: u16, reason: String| Failure::CallFailed { code, reason };
    let endpoint = webhook.endpoint.as_ref();
    let endpoint = endpoint.map_err(|reason| call_failed(500, format!("its clientConfig is unusable: {reason}")))?;
    let version = webhook.review_version.ok_or_else(|| {
        let reason = "its admissionReviewVersions has neither v1 nor v1beta1";
        call_failed(400, format!("no review can be sent: {reason}"))
    })?;

    let old_object = subject.convert_to(kind, &subject.old).await.map_err(rejected)?;
    let uid = new_uid(&subject.chain.context.config.outside);
    let body = subject.admission_request(&uid, kind, object, &old_object).review(version).to_string().into();
    let request =
        WebhookRequest { body, timeout_seconds: webhook.timeout_seconds, response_bytes_max: RESPONSE_BYTES_MAX };

    let response = subject.chain.dialer.post(endpoint, &request).await;
    let response =
        response.map_err(|error| call_failed(error.code, format!("failed to call webhook: {}", error.reason)))?;
    let expected = ReviewCall { webhook: &webhook.name, uid: &uid, version, mutates: phase == Phase::Admit };
    expected.read(&response).map_err(|reason| call_failed(503, reason.into()))
}

impl WebhookCall {
    /// Returns the webhook's response, or `None` if it failed open. `call_id` identifies the call in audit
    /// annotations, such as `round_0_index_2`.
    ///
    /// # Errors
    /// The write is rejected.
    pub fn into_result(
        self,
        admission: &mut Admission<'_>,
        webhook: &Webhook,
        call_id: &str,
    ) -> Result<Option<ReviewResponse>, Status> {
        let call = &mut *admission.call;
        let WebhookCall { phase, operation, took, outcome } = self;
        let (code, is_call_error) = match &outcome {
            Ok(response) => (response.verdict.as_ref().map_or_else(Status::code, |()| 200), false),
            Err(Failure::CallFailed { code, .. }) => (*code, true),
            Err(Failure::Rejected(status)) => (status.code(), false),
        };

        let result = match outcome {
            Ok(response) => {
                for warning in &response.warnings {
                    call.warn(warning.clone());
                }
                call.annotations.extend(response.annotations.iter().cloned());
                response.verdict.clone().map(|()| Some(response))
            }
            Err(Failure::CallFailed { reason, .. }) if webhook.fails_open => {
                tracing::warn!(webhook = %webhook.name, why = %reason, "webhook call failed; continuing because failurePolicy is Ignore");
                call.annotations.push((format!("{}/{call_id}", phase.failed_open()), webhook.name.clone()));
                Ok(None)
            }
            Err(Failure::CallFailed { reason, .. }) => Err(review::call_failed(&webhook.name, &reason)),
            Err(Failure::Rejected(status)) => Err(*status),
        };

        let is_rejected = result.is_err();
        let phase = phase.name();
        let webhook = webhook.name.as_str();
        let sample =
            metrics::AdmissionSample { webhook, step: phase, operation, code, is_call_error, is_rejected, took };
        admission.chain.metrics.webhooks.admission(&sample);
        result
    }
}
