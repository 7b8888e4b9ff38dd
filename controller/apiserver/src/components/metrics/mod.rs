//! API server metrics in the Prometheus text format.

mod webhooks;

pub use webhooks::{AdmissionSample, WebhookMetrics};

use crate::config::verb_labels::VerbLabels;
use crate::protocol::http::request::RequestInfo;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram};
use skiff_api::registry::Registry;
use skiff_daemon::metrics::Labels;
use std::time::Duration;

/// Upper bounds of the latency buckets, in seconds.
const BUCKETS: [f64; 9] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 1.0, 5.0];
/// The buckets of the latency objectives, which alerts select by their bounds of 1, 5 and 30 s.
const SLI_BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.4, 1.0, 5.0, 30.0, 60.0];
/// The remaining lifetime of client certificates in hours, with the alert thresholds of a day and a week.
const EXPIRY_HOURS: [u32; 8] = [0, 1, 6, 24, 4 * 24, 7 * 24, 30 * 24, 365 * 24];

pub struct Metrics {
    registry: prometheus_client::registry::Registry,
    requests: Family<Labels, Counter>,
    durations: Family<Labels, Histogram>,
    sli_durations: Family<Labels, Histogram>,
    terminations: Counter,
    certificates: Histogram,
    inflight: Gauge,
    watches: Counter,
    /// The sum of `requests`, which is costly to compute from its labels.
    pub completed: Counter,
    verb_labels: VerbLabels,
    pub webhooks: WebhookMetrics,
}

impl Default for Metrics {
    fn default() -> Metrics {
        let mut registry = prometheus_client::registry::Registry::with_prefix("apiserver");
        let requests = Family::default();
        let inflight: Gauge = Gauge::default();
        let watches: Counter = Counter::default();
        let durations: Family<_, _> = Family::new_with_constructor(|| Histogram::new(BUCKETS));
        registry.register("request", "Requests by verb, resource and status", requests.clone());
        registry.register("request_duration_seconds", "Time until the response headers", durations.clone());
        registry.register("current_inflight_requests", "Requests in flight", inflight.clone());
        registry.register("watches", "Watches started", watches.clone());

        let sli_durations: Family<_, _> = Family::new_with_constructor(|| Histogram::new(SLI_BUCKETS));
        registry.register("request_sli_duration_seconds", "Latency, without streams", sli_durations.clone());
        let terminations = Counter::default();
        registry.register("request_terminations", "Requests rejected under load or timed out", terminations.clone());
        let certificates = Histogram::new(EXPIRY_HOURS.map(|hours| f64::from(hours * 3600)));
        let help = "Remaining lifetime of the client certificate of each connection";
        registry.register("client_certificate_expiration_seconds", help, certificates.clone());
        let webhooks = WebhookMetrics::register(&mut registry);

        Metrics {
            registry,
            requests,
            durations,
            sli_durations,
            terminations,
            certificates,
            inflight,
            watches,
            completed: Counter::default(),
            verb_labels: VerbLabels::default(),
            webhooks,
        }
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
fn labels(kinds: &Registry, info: &RequestInfo) -> (&'static str, String) {
    let verb = VERBS.into_iter().find(|verb| *verb == info.verb).unwrap_or("other");
    let is_known = info.is_resource && kinds.by_resource(&info.group, &info.version, &info.resource).is_some();
    let resource = match (is_known, info.is_resource) {
        (true, _) => info.resource.clone(),
        (false, true) => "other".to_string(),
        (false, false) => String::new(),
    };
    (verb, resource)
}

/// Upstream labels writes with their HTTP method.
fn upstream_verb(verb: &str) -> &str {
    match verb {
        "create" => "post",
        "update" => "put",
        other => other,
    }
}

/// The labels of the latency objective, for requests to known resources that are neither watches nor streams.
fn sli_labels(kinds: &Registry, info: &RequestInfo) -> Option<Labels> {
    let kind = kinds.by_resource(&info.group, &info.version, &info.resource).filter(|_| info.is_resource)?;
    let subresource = info.subresource.as_str();
    let is_stream = info.verb == "watch" || matches!(subresource, "exec" | "attach" | "portforward" | "proxy" | "log");
    let is_unknown_subresource = !subresource.is_empty() && kind.subresource(subresource).is_none();
    if is_stream || !VERBS.contains(&info.verb.as_str()) || is_unknown_subresource {
        return None;
    }

    let scope = match info.verb.as_str() {
        "list" | "deletecollection" if info.namespace.is_empty() => "cluster",
        "list" | "deletecollection" => "namespace",
        _ => "resource",
    };
    Some(skiff_daemon::metrics::labels(&[
        ("group", &info.group),
        ("resource", &info.resource),
        ("scope", scope),
        ("subresource", subresource),
        ("verb", &upstream_verb(&info.verb).to_ascii_uppercase()),
        ("version", &info.version),
    ]))
}

impl Metrics {
    pub fn new(verb_labels: VerbLabels) -> Metrics {
        Metrics { verb_labels, ..Metrics::default() }
    }

    /// Records the end of a request to the Kubernetes API.
    pub fn end_request(&self, kinds: &Registry, info: &RequestInfo, code: u16, latency: Duration) {
        let (verb, resource) = labels(kinds, info);
        self.end(verb, &resource, code, latency);
        if let Some(labels) = sli_labels(kinds, info) {
            self.sli_durations.get_or_create(&labels).observe(latency.as_secs_f64());
            // A PodDisruptionBudget also responds with 429.
            if matches!(code, 429 | 504) && info.subresource != "eviction" {
                self.terminations.inc();
            }
        }
    }

    pub fn client_certificate(&self, der: &[u8]) {
        if let Some(seconds) = skiff_identity::seconds_left(der) {
            self.certificates.observe(seconds as f64);
        }
    }

    pub fn begin(&self) {
        self.inflight.inc();
    }

    pub fn end(&self, verb: &str, resource: &str, code: u16, latency: Duration) {
        self.inflight.dec();
        self.completed.inc();

        // Clients can make up HTTP methods.
        let verb = if VERBS.contains(&verb) { verb } else { "other" };
        let upstream = upstream_verb(verb);
        let names: &[&str] = match self.verb_labels {
            VerbLabels::Both if upstream != verb => &[verb, upstream],
            VerbLabels::Both | VerbLabels::Legacy => &[verb],
            VerbLabels::Kubernetes => &[upstream],
        };

        for verb in names {
            let labels =
                vec![("verb", verb.to_ascii_uppercase()), ("resource", resource.into()), ("code", code.to_string())];
            self.requests.get_or_create(&labels).inc();
            self.durations.get_or_create(&labels).observe(latency.as_secs_f64());
        }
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
    use crate::protocol::http::request::Query;

    /// The verb of each series of the request counter.
    fn counted_verbs(metrics: &Metrics) -> Vec<String> {
        let verb =
            |line: &str| Some(line.strip_prefix("apiserver_request_total{verb=\"")?.split('"').next()?.to_owned());
        let mut verbs: Vec<_> = metrics.render().lines().filter_map(verb).collect();
        verbs.sort();
        verbs
    }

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
    fn writes_count_under_both_verbs_and_once_in_the_objective() {
        let metrics = Metrics::default();
        for (method, path) in [("POST", "pods"), ("PUT", "pods/a/status"), ("GET", "pods/a/log"), ("GET", "pods/a/x")] {
            let path = format!("/api/v1/namespaces/n/{path}");
            let info = RequestInfo::parse(method, &path, &Query::default()).unwrap();
            metrics.end_request(skiff_api::kinds::builtin(), &info, 200, Duration::ZERO);
        }

        assert_eq!(counted_verbs(&metrics), ["CREATE", "GET", "POST", "PUT", "UPDATE"]);
        let text = metrics.render();
        assert_eq!(text.matches("sli_duration_seconds_count").count(), 2, "{text}");
        assert!(text.contains(r#"scope="resource",subresource="status",verb="PUT",version="v1",le="1"} 1"#), "{text}");
    }

    #[test]
    fn unknown_resources_are_labelled_other() {
        for (method, path, expected) in [
            ("GET", "/api/v1/pods", ("list", "pods")),
            ("GET", "/apis/apps/v1/namespaces/a/deployments/d", ("get", "deployments")),
            ("GET", "/api/v1/made-up", ("list", "other")),
            ("GET", "/apis/x/v1/pods%22%7D%201", ("list", "other")),
            ("GET", "/metrics", ("get", "")),
            ("MADEUP", "/metrics", ("other", "")),
        ] {
            let info = RequestInfo::parse(method, path, &Query::default()).unwrap_or_default();
            let (verb, resource) = labels(skiff_api::kinds::builtin(), &info);
            assert_eq!((verb, resource.as_str()), expected, "{method} {path}");
        }

        let metrics = Metrics::default();
        for n in 0..1000 {
            let info = RequestInfo::parse(&format!("M{n}"), &format!("/x{n}"), &Query::default()).unwrap();
            let (verb, resource) = labels(skiff_api::kinds::builtin(), &info);
            metrics.end(verb, &resource, 403, Duration::ZERO);
        }

        assert_eq!(counted_verbs(&metrics).len(), 1);
    }
}
