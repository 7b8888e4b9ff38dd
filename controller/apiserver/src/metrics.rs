//! API server metrics in the Prometheus text format.

mod webhooks;

pub use webhooks::{AdmissionSample, WebhookMetrics};

use crate::http::request::RequestInfo;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram};
use skiff_api::kinds::Registry;
use skiff_daemon::metrics::Labels;
use std::time::Duration;

/// Upper bounds of the latency buckets, in seconds.
const BUCKETS: [f64; 9] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 1.0, 5.0];

pub struct Metrics {
    registry: prometheus_client::registry::Registry,
    requests: Family<Labels, Counter>,
    durations: Family<Labels, Histogram>,
    inflight: Gauge,
    watches: Counter,
    pub webhooks: WebhookMetrics,
}

impl Default for Metrics {
    fn default() -> Metrics {
        let mut registry = prometheus_client::registry::Registry::with_prefix("apiserver");
        let (requests, inflight, watches): (Family<_, _>, Gauge, Counter) = Default::default();
        let durations: Family<_, _> = Family::new_with_constructor(|| Histogram::new(BUCKETS));
        registry.register("request", "Requests by verb, resource and status", requests.clone());
        registry.register("request_duration_seconds", "Time until the response headers", durations.clone());
        registry.register("current_inflight_requests", "Requests in flight", inflight.clone());
        registry.register("watches", "Watches started", watches.clone());
        Metrics { webhooks: WebhookMetrics::register(&mut registry), registry, requests, durations, inflight, watches }
    }
}

/// Verbs that are counted under their own name.
const VERBS: [&str; 15] = [
    "get",
    "list",
    "watch",
    "create",
    "update",
    "patch",
    "delete",
    "deletecollection",
    "head",
    "post",
    "put",
    "options",
    "connect",
    "trace",
    "",
];

/// The metric labels for a request. Only known verbs and resources are used, which bounds cardinality and prevents
/// label injection.
pub fn labels(kinds: &Registry, info: &RequestInfo) -> (&'static str, String) {
    let verb = VERBS.into_iter().find(|verb| *verb == info.verb).unwrap_or("other");
    let known = info.is_resource && kinds.by_resource(&info.group, &info.version, &info.resource).is_some();
    let resource = match (known, info.is_resource) {
        (true, _) => info.resource.clone(),
        (false, true) => "other".to_string(),
        (false, false) => String::new(),
    };
    (verb, resource)
}

impl Metrics {
    pub fn begin(&self) {
        self.inflight.inc();
    }

    pub fn end(&self, verb: &str, resource: &str, code: u16, took: Duration) {
        self.inflight.dec();
        // Clients can make up HTTP methods.
        let verb = if VERBS.contains(&verb) { verb } else { "other" };
        let labels =
            vec![("verb", verb.to_ascii_uppercase()), ("resource", resource.into()), ("code", code.to_string())];
        self.requests.get_or_create(&labels).inc();
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
    }

    pub fn watch_started(&self) {
        self.watches.inc();
    }

    pub fn render(&self) -> String {
        // Two of upstream's counters end in `_count`, without the `_total` that the library appends.
        skiff_daemon::metrics::render(&self.registry).replace("_count_total", "_count")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verb of each series of the request counter.
    fn counted_verbs(metrics: &Metrics) -> Vec<String> {
        let verb =
            |line: &str| Some(line.strip_prefix("apiserver_request_total{verb=\"")?.split('"').next()?.to_owned());
        let mut verbs: Vec<_> = metrics.render().lines().filter_map(verb).collect();
        verbs.sort();
        verbs
    }
    use crate::http::request::Query;

    #[test]
    fn made_up_methods_share_one_series() {
        let metrics = Metrics::default();
        for verb in ["get", "made-up", "another"] {
            metrics.end(verb, "", 401, Duration::ZERO);
        }
        let verbs = counted_verbs(&metrics);
        assert_eq!(verbs, ["GET", "OTHER"]);
    }

    #[test]
    fn unknown_resources_are_labelled_other() {
        let check = |method: &str, path: &str, expect: (&str, &str)| {
            let info = RequestInfo::parse(method, path, &Query::default()).unwrap_or_default();
            let (verb, resource) = labels(skiff_api::kinds::builtin(), &info);
            assert_eq!((verb, resource.as_str()), expect, "{method} {path}");
        };
        check("GET", "/api/v1/pods", ("list", "pods"));
        check("GET", "/apis/apps/v1/namespaces/a/deployments/d", ("get", "deployments"));
        check("GET", "/api/v1/made-up", ("list", "other"));
        check("GET", "/apis/x/v1/pods%22%7D%201", ("list", "other"));
        check("GET", "/metrics", ("get", ""));
        check("MADEUP", "/metrics", ("other", ""));
        let metrics = Metrics::default();
        for n in 0..1000 {
            let info = RequestInfo::parse(&format!("M{n}"), &format!("/x{n}"), &Query::default()).unwrap();
            let (verb, resource) = labels(skiff_api::kinds::builtin(), &info);
            metrics.end(verb, &resource, 403, Duration::ZERO);
        }
        assert_eq!(counted_verbs(&metrics).len(), 1);
    }
}
