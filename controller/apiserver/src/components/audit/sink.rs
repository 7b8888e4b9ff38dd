//! The audit sink of one API server, which combines the audit policy with the log and webhook backends.

use super::event::Event;
use super::log;
use super::options::AuditOptions;
use super::policy::{AuditSettings, Policy};
use super::queue::{Queue, queue};
use super::webhook::Delivery;
use crate::components::auth::user::UserInfo;
use crate::components::config_file;
use crate::outbound::dialer::ReloadingEndpoint;
use crate::protocol::http::request::RequestInfo;
use bytes::Bytes;
use skiff_daemon::metrics::{self, labels};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum event size. A larger event is logged without its objects.
pub const EVENT_BYTES_MAX: usize = 10 << 20;
/// Upstream's annotation for a truncated event.
pub const TRUNCATED: &str = "audit.k8s.io/truncated";

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Audit(Arc<Sink>);

#[derive(Debug)]
struct Sink {
    policy: Policy,
    log: Option<Queue>,
    webhook: Option<Queue>,
    events: AtomicU64,
}

impl Audit {
    /// Loads the policy and opens the backends. With a webhook, the caller must run the returned `Delivery`.
    ///
    /// # Errors
    /// A file is invalid; the error names it.
    pub fn start(options: &AuditOptions) -> anyhow::Result<(Audit, Option<Delivery>)> {
        let policy = config_file::load(&options.policy, |text| {
            let policy: Policy = config_file::parse(text, "Policy", &["audit.k8s.io/v1"])?;
            config_file::fail_on_problems(&policy.problems()).map(|()| policy)
        })?;
        if options.log.is_none() && options.webhook.is_none() {
            anyhow::bail!("the audit policy has no backend; set --audit-log-path or --audit-webhook-config-file");
        }

        let log = options.log.as_ref().map(|path| {
            let (queue, lines) = queue("log");
            log::start(path, options.rotation, lines, queue.lost().clone()).map(|()| queue)
        });
        let webhook = options.webhook.as_ref().map(|path| {
            let (queue, lines) = queue("webhook");
            let endpoint = ReloadingEndpoint::load(path)?;
            anyhow::Ok((Delivery { endpoint, lines, lost: queue.lost().clone() }, queue))
        });

        let (delivery, webhook) = webhook.transpose()?.unzip();
        let sink = Sink { policy, log: log.transpose()?, webhook, events: AtomicU64::new(0) };
        Ok((Audit(Arc::new(sink)), delivery))
    }

    pub fn evaluate(&self, user: &UserInfo, info: &RequestInfo) -> AuditSettings {
        self.0.policy.evaluate(user, info)
    }

    /// Applies brief backpressure if the log is behind. The webhook never delays requests.
    pub async fn wait(&self) {
        if let Some(log) = &self.0.log {
            log.wait().await;
        }
    }

    pub fn emit(&self, event: &mut Event) {
        self.0.events.fetch_add(1, Ordering::Relaxed);

        let mut text = skiff_json::to_vec(event).unwrap_or_default();
        if text.len() > EVENT_BYTES_MAX {
            event.request_object = None;
            event.response_object = None;
            event.annotations.insert(TRUNCATED.into(), "true".into());
            text = skiff_json::to_vec(event).unwrap_or_default();
        }

        let text = Bytes::from(text);
        for queue in [&self.0.log, &self.0.webhook].into_iter().flatten() {
            queue.put(text.clone());
        }
    }

    /// Audit metrics with upstream's names, in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let counters = [&self.0.log, &self.0.webhook].into_iter().flatten().map(|queue| queue.lost());
        let samples = counters.map(|counter| (labels(&[("plugin", counter.backend())]), counter.count() as f64));
        metrics::single(
            "apiserver_audit_event_total",
            "Audit events generated.",
            self.0.events.load(Ordering::Relaxed) as f64,
        ) + &metrics::family("apiserver_audit_error_total", "Audit events that were lost.", samples)
    }
}
