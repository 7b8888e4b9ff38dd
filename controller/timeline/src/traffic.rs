//! Ingress request and error rates around an incident.

use skiff_routes::timeline::{Incident, IncidentType, Rates};

/// The rates cover this much before and after an incident.
const MARGIN_MS: i64 = 5000;
/// A later step of a failover, such as the node's return after an hour, does not extend them.
const GAP_MAX_MS: i64 = 30_000;
const SPAN_MAX_MS: i64 = 5 * 60_000;
const POINTS_MAX: i64 = 160;
/// The counts of a moment usually arrive within this time, and those of busy nodes within the maximum.
const DELAY_MS: i64 = 750;
const DELAY_MAX_MS: i64 = 2500;

/// A server's recent response counts.
pub struct TrafficSource<'a> {
    /// The counts are known from this time on.
    pub since_ms: i64,
    pub bucket_ms: i64,
    /// Responses and errors between two times.
    pub sum: &'a dyn Fn(i64, i64) -> [f64; 2],
}

/// Maintains the rates of an incident.
pub trait IncidentTraffic {
    /// The end of the time that its rates cover.
    fn traffic_end_ms(&self) -> i64;

    /// The same if its rates are complete, and otherwise 0. Each server has slightly different counts, and a new leader
    /// must not rewrite them.
    fn stored_traffic_end_ms(&self) -> i64;

    /// Whether counts that belong to its rates are still to come.
    fn awaits_traffic(&self, now_ms: i64) -> bool;

    /// Sets its rates, unless there was no traffic or `source` covers less than the present ones.
    fn update_traffic(&mut self, source: &TrafficSource<'_>, now_ms: i64);
}

impl IncidentTraffic for Incident {
    fn traffic_end_ms(&self) -> i64 {
        let mut times: Vec<_> = self.times().collect();
        times.sort_unstable();
        let is_within_gap = |last: i64, next: i64| self.r#type != IncidentType::Failover || next - last <= GAP_MAX_MS;
        let last = times.into_iter().reduce(|last, next| if is_within_gap(last, next) { next } else { last });
        last.unwrap_or(self.detected_ms).min(self.start_ms + SPAN_MAX_MS) + MARGIN_MS
    }

    fn stored_traffic_end_ms(&self) -> i64 {
        let end_ms = self.traffic_end_ms();
        let is_complete = |rates: &Rates| rates.from_ms + rates.step_ms * (rates.requests.len() as i64 + 1) > end_ms;
        if self.traffic.as_ref().is_some_and(is_complete) { end_ms } else { 0 }
    }

    fn awaits_traffic(&self, now_ms: i64) -> bool {
        now_ms < self.traffic_end_ms() + DELAY_MAX_MS
    }

    fn update_traffic(&mut self, source: &TrafficSource<'_>, now_ms: i64) {
        let bucket_ms = source.bucket_ms;
        let from_ms = ((self.start_ms - MARGIN_MS).max(source.since_ms) + bucket_ms - 1) / bucket_ms * bucket_ms;
        let span_ms = self.traffic_end_ms().min(now_ms - DELAY_MS) - from_ms;
        let step_ms = (span_ms.max(0) / (POINTS_MAX * bucket_ms) + 1) * bucket_ms;

        let mut rates = Rates { from_ms, step_ms, ..Rates::default() };
        for start_ms in (0..span_ms / step_ms).map(|step| from_ms + step * step_ms) {
            let per_second = |count: f64| (count * 10_000.0 / step_ms as f64).round() / 10.0;
            let [requests, errors] = (source.sum)(start_ms, start_ms + step_ms).map(per_second);
            rates.requests.push(requests);
            rates.errors.push(errors);
        }

        let has_traffic = rates.requests.iter().any(|rate| *rate > 0.0);
        if has_traffic && self.traffic.as_ref().is_none_or(|existing| existing.from_ms >= from_ms) {
            self.traffic = Some(rates);
        }
    }
}
