//! Metrics for admission and conversion webhook calls, with upstream's names.

use prometheus_client::metrics::{counter::Counter, family::Family, histogram::Histogram};
use prometheus_client::registry::Registry;
use skiff_daemon::metrics::{Labels, labels};
use std::time::Duration;

/// Upper bounds of the buckets, in seconds, as upstream has them for webhooks.
const BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];

/// Series by metric and labels. The webhook configurations bound their number.
pub struct WebhookMetrics {
    admission_durations: Family<Labels, Histogram>,
    conversion_durations: Family<Labels, Histogram>,
    admissions: Family<Labels, Counter>,
    rejections: Family<Labels, Counter>,
    failed_open: Family<Labels, Counter>,
    conversions: Family<Labels, Counter>,
}

/// One admission webhook call.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionSample<'a> {
    pub webhook: &'a str,
    /// `admit` for mutating webhooks, `validating` for the others.
    pub step: &'static str,
    pub operation: &'static str,
    /// 200 if allowed, otherwise the code of the denial or failure.
    pub code: u16,
    /// The call failed, as opposed to the webhook denying the request.
    pub is_call_error: bool,
    /// The write was rejected as a result.
    pub is_rejected: bool,
    pub took: Duration,
}

impl WebhookMetrics {
    pub fn register(registry: &mut Registry) -> WebhookMetrics {
        let mut durations = |name: &str| {
            let family: Family<_, _> = Family::new_with_constructor(|| Histogram::new(BUCKETS));
            registry.register(name, "Webhook latency", family.clone());
            family
        };
        let admission_durations = durations("admission_webhook_admission_duration_seconds");
        let conversion_durations = durations("conversion_webhook_duration_seconds");

        let mut counter = |name: &str, help: &str| {
            let family = Family::default();
            registry.register(name, help, family.clone());
            family
        };
        WebhookMetrics {
            admission_durations,
            conversion_durations,
            admissions: counter("admission_webhook_request", "Calls to admission webhooks"),
            rejections: counter("admission_webhook_rejection_count", "Requests that a webhook rejected"),
            failed_open: counter("admission_webhook_fail_open_count", "Failed calls that were ignored"),
            conversions: counter("conversion_webhook_request", "Calls to conversion webhooks"),
        }
    }

    pub fn admission(&self, sample: &AdmissionSample<'_>) {
        let code = sample.code.to_string();
        let rejected = sample.is_rejected.to_string();
        let name = ("name", sample.webhook);
        let operation = ("operation", sample.operation);
        let step = ("type", sample.step);
        let base_labels = [("code", code.as_str()), name, operation, ("rejected", &rejected), step];

        self.admission_durations.get_or_create(&labels(&base_labels[1..])).observe(sample.took.as_secs_f64());
        self.admissions.get_or_create(&labels(&base_labels)).inc();

        if sample.is_rejected {
            let error = if sample.is_call_error { "calling_webhook_error" } else { "no_error" };
            let labels = labels(&[("error_type", error), name, operation, ("rejection_code", &code), step]);
            self.rejections.get_or_create(&labels).inc();
        } else if sample.is_call_error {
            self.failed_open.get_or_create(&labels(&[name, step])).inc();
        }
    }

    /// Records a conversion. `failure` is empty if it succeeded.
    pub fn converted(&self, failure: &str, latency: Duration) {
        let result = if failure.is_empty() { "success" } else { "failure" };
        let labels = labels(&[("failure_type", failure), ("result", result)]);
        self.conversion_durations.get_or_create(&labels).observe(latency.as_secs_f64());
        self.conversions.get_or_create(&labels).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_use_upstream_names() {
        let metrics = crate::components::metrics::Metrics::default();
        let webhooks = &metrics.webhooks;
        let took = Duration::from_millis(20);
        let call = AdmissionSample {
            webhook: "w.x.y",
            step: "admit",
            operation: "CREATE",
            code: 503,
            is_call_error: true,
            is_rejected: true,
            took,
        };

        webhooks.admission(&call);
        webhooks.admission(&AdmissionSample { is_rejected: false, ..call });
        webhooks.converted("", took);
        let rendered = metrics.render();

        for line in [
            r#"apiserver_admission_webhook_rejection_count{error_type="calling_webhook_error",name="w.x.y",operation="CREATE",rejection_code="503",type="admit"} 1"#,
            r#"apiserver_admission_webhook_fail_open_count{name="w.x.y",type="admit"} 1"#,
            r#"apiserver_admission_webhook_request_total{code="503",name="w.x.y",operation="CREATE",rejected="true",type="admit"} 1"#,
            r#"apiserver_conversion_webhook_request_total{failure_type="",result="success"} 1"#,
            r#"apiserver_conversion_webhook_duration_seconds_bucket{failure_type="",result="success",le="0.025"} 1"#,
            "# TYPE apiserver_admission_webhook_admission_duration_seconds histogram",
        ] {
            assert!(rendered.lines().any(|found| found == line), "{line}\n{rendered}");
        }
    }
}
