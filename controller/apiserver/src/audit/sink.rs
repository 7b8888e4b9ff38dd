//! The audit of one server: its policy, and the places that hear of events.

use super::event::Event;
use super::hook::Delivery;
use super::log;
use super::options::AuditOptions;
use super::policy::{Policy, Ruling};
use super::queue::{Queue, queue};
use crate::auth::user::UserInfo;
use crate::http::request::RequestInfo;
use crate::reach::Followed;
use crate::settings;
use bytes::Bytes;
use skiff_daemon::metrics::{self, labels};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What one event may hold; one that holds more is told without its objects.
pub const EVENT_BYTES_MAX: usize = 10 << 20;
/// By which it says so, in upstream's words.
pub const TRUNCATED: &str = "audit.k8s.io/truncated";

/// Clones are the same one.
#[derive(Clone, Debug)]
pub struct Audit(Arc<Sink>);

#[derive(Debug)]
struct Sink {
    policy: Policy,
    log: Option<Queue>,
    hook: Option<Queue>,
    events: AtomicU64,
}

impl Audit {
    /// Reads the policy, and opens the places. A server that is told of events needs the Delivery to be run.
    ///
    /// # Errors
    /// Which file is wrong, and why.
    pub fn start(options: &AuditOptions) -> anyhow::Result<(Audit, Option<Delivery>)> {
        let policy = settings::load(&options.policy, |text| {
            let policy: Policy = settings::parse(text, "Policy", &["audit.k8s.io/v1"])?;
            settings::refuse(&policy.problems()).map(|()| policy)
        })?;
        if options.log.is_none() && options.webhook.is_none() {
            anyhow::bail!(
                "there is an audit policy, but nobody to hear: name a log (--audit-log-path) or a webhook (--audit-webhook-config-file)"
            );
        }
        let log = options.log.as_ref().map(|path| {
            let (queue, lines) = queue("log");
            log::start(path, options.rotation, lines, queue.lost().clone()).map(|()| queue)
        });
        let hook = options.webhook.as_ref().map(|path| {
            let (queue, lines) = queue("webhook");
            let endpoint = Followed::load(path)?;
            anyhow::Ok((Delivery { endpoint, lines, lost: queue.lost().clone() }, queue))
        });
        let (delivery, hook) = hook.transpose()?.unzip();
        let sink = Sink { policy, log: log.transpose()?, hook, events: AtomicU64::new(0) };
        Ok((Audit(Arc::new(sink)), delivery))
    }

    pub fn judge(&self, user: &UserInfo, info: &RequestInfo) -> Ruling {
        self.0.policy.judge(user, info)
    }

    /// Holds a request back for a moment where the log does not follow. A server that does not is not waited for.
    pub async fn wait(&self) {
        if let Some(log) = &self.0.log {
            log.wait().await;
        }
    }

    pub fn tell(&self, event: &mut Event) {
        self.0.events.fetch_add(1, Ordering::Relaxed);
        let mut text = serde_json::to_vec(event).unwrap_or_default();
        if text.len() > EVENT_BYTES_MAX {
            (event.request_object, event.response_object) = (None, None);
            event.annotations.insert(TRUNCATED.into(), "true".into());
            text = serde_json::to_vec(event).unwrap_or_default();
        }
        let text = Bytes::from(text);
        [&self.0.log, &self.0.hook].into_iter().flatten().for_each(|queue| queue.put(text.clone()));
    }

    /// What is counted, by upstream's names, in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let lost = [&self.0.log, &self.0.hook].into_iter().flatten().map(|queue| queue.lost());
        let lost = lost.map(|lost| (labels(&[("plugin", lost.backend())]), lost.count() as f64));
        metrics::single(
            "apiserver_audit_event_total",
            "Audit events generated.",
            self.0.events.load(Ordering::Relaxed) as f64,
        ) + &metrics::family("apiserver_audit_error_total", "Audit events that were lost.", lost)
    }
}
