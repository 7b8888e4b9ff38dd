//! One call of a webhook, and what it means for the write.

use super::super::Admission;
use super::subject::Subject;
use crate::metadata::new_uid;
use crate::metrics;
use crate::reach::Question;
use serde_json::Value;
use skiff_api::Kind;
use skiff_api::admission::review::{self, Answer, Asked};
use skiff_api::admission::webhook::Webhook;
use skiff_api::status::Status;
use std::time::{Duration, Instant};

/// An object has 3 MiB at most, and a patch is longer by a third.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// In which of the two rounds somebody is asked, by upstream's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Admit,
    Validate,
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Step::Admit => "admit",
            Step::Validate => "validating",
        }
    }

    /// Where the audit is told of a write that went on without an answer.
    fn failed_open(self) -> &'static str {
        match self {
            Step::Admit => "failed-open.mutation.webhook.admission.k8s.io",
            Step::Validate => "failed-open.validating.webhook.admission.k8s.io",
        }
    }
}

/// Why there is no answer.
#[derive(Debug)]
enum Failure {
    /// What the webhook's `failurePolicy` is for.
    Unanswered { code: u16, why: String },
    /// What ends the write whatever the policy says.
    Refused(Box<Status>),
}

fn refused(status: Status) -> Failure {
    Failure::Refused(Box::new(status))
}

/// A call that was made.
#[derive(Debug)]
pub struct Called {
    step: Step,
    operation: &'static str,
    took: Duration,
    outcome: Result<Answer, Failure>,
}

/// Asks the webhook about the object in the form of `kind`.
pub async fn ask(subject: &Subject<'_>, webhook: &Webhook, kind: &Kind, object: &Value, step: Step) -> Called {
    let began = Instant::now();
    let outcome = outcome(subject, webhook, kind, object, step).await;
    Called { step, operation: subject.operation, took: began.elapsed(), outcome }
}

async fn outcome(
    subject: &Subject<'_>,
    webhook: &Webhook,
    kind: &Kind,
    object: &Value,
    step: Step,
) -> Result<Answer, Failure> {
    if subject.is_dry_run && !webhook.takes_dry_runs {
        return Err(refused(review::no_dry_run(&webhook.name)));
    }
    let unanswered = |code: u16, why: String| Failure::Unanswered { code, why };
    let endpoint = webhook.endpoint.as_ref();
    let endpoint = endpoint.map_err(|why| unanswered(500, format!("could not get REST client: {why}")))?;
    let version = webhook.review_version.ok_or_else(|| {
        let why = "webhook does not accept known AdmissionReview versions (v1, v1beta1)";
        unanswered(400, format!("could not create admission objects: {why}"))
    })?;
    let old_object = subject.shown(kind, &subject.old).await.map_err(refused)?;
    let uid = new_uid(&subject.chain.context.config.outside);
    let body = subject.question(&uid, kind, object, &old_object).review(version).to_string().into();
    let question = Question { body, seconds_max: webhook.timeout_seconds, answer_bytes_max: ANSWER_BYTES_MAX };
    let answer = subject.chain.reach.post(endpoint, &question).await;
    let answer = answer.map_err(|none| unanswered(none.code, format!("failed to call webhook: {}", none.why)))?;
    let asked = Asked { webhook: &webhook.name, uid: &uid, version, mutates: step == Step::Admit };
    asked.read(&answer).map_err(|why| unanswered(503, why.into()))
}

impl Called {
    /// What the write goes on with: the answer, or None where it goes on without. `place` is the webhook's among those that were asked, as `round_0_index_2`.
    ///
    /// # Errors
    /// The refusal.
    pub fn settle(
        self,
        admission: &mut Admission<'_>,
        webhook: &Webhook,
        place: &str,
    ) -> Result<Option<Answer>, Status> {
        let call = &mut *admission.call;
        let Called { step, operation, took, outcome } = self;
        let (code, is_unanswered) = match &outcome {
            Ok(answer) => (answer.verdict.as_ref().map_or_else(Status::code, |()| 200), false),
            Err(Failure::Unanswered { code, .. }) => (*code, true),
            Err(Failure::Refused(status)) => (status.code(), false),
        };
        let settled = match outcome {
            Ok(answer) => {
                answer.warnings.iter().for_each(|warning| call.warn(warning.clone()));
                call.annotations.extend(answer.annotations.iter().cloned());
                answer.verdict.clone().map(|()| Some(answer))
            }
            Err(Failure::Unanswered { why, .. }) if webhook.fails_open => {
                tracing::warn!(webhook = %webhook.name, %why, "a write goes on without a webhook's answer");
                call.annotations.push((format!("{}/{place}", step.failed_open()), webhook.name.clone()));
                Ok(None)
            }
            Err(Failure::Unanswered { why, .. }) => Err(review::unanswered(&webhook.name, &why)),
            Err(Failure::Refused(status)) => Err(*status),
        };
        let is_rejected = settled.is_err();
        let (step, webhook) = (step.name(), webhook.name.as_str());
        let told = metrics::Admission { webhook, step, operation, code, is_unanswered, is_rejected, took };
        admission.chain.metrics.webhooks.admission(&told);
        settled
    }
}
