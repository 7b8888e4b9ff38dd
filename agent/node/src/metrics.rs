//! Metrics of the agent's certificates, API requests and Service rules, under the kubelet's and kube-proxy's names.

use skiff_daemon::recorded::{Counter, Durations};

pub static REQUESTS: Counter = Counter::new("rest_client_requests_total", "The node's API requests");
pub static REQUEST_DURATIONS: Durations = Durations::new("rest_client_request_duration_seconds", "Their latency");
pub static RULE_SYNCS: Durations =
    Durations::new("kubeproxy_sync_proxy_rules_duration_seconds", "Time to apply routes and Service rules");
pub static CLIENT_RENEW_ERRORS: Counter = Counter::new(
    "kubelet_certificate_manager_client_expiration_renew_errors",
    "Failed renewals of the node's certificate",
);
pub static SERVER_RENEW_ERRORS: Counter =
    Counter::new("kubelet_server_expiration_renew_errors", "Failed renewals of the kubelet API's certificate");

pub fn render() -> String {
    for errors in [&CLIENT_RENEW_ERRORS, &SERVER_RENEW_ERRORS] {
        errors.add(&[], 0);
    }
    [&REQUESTS, &CLIENT_RENEW_ERRORS, &SERVER_RENEW_ERRORS].map(Counter::render).concat()
        + &[&REQUEST_DURATIONS, &RULE_SYNCS].map(Durations::render).concat()
}
