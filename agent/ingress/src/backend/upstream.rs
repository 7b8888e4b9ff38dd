//! The pods for one request, and the retry policy. A request goes to the next pod after an error or a timeout, unless
//! it may have arrived and must not arrive twice. Source: NGINX documentation, `proxy_next_upstream`.
//!
//! When no pod is left, the request is held while there is a reason to expect one. See
//! `docs/decisions/0062-holding-requests.md`.

use crate::backend::holds::{self, Hold, HoldOutcome};
use crate::backend::http1::body::PodBody;
use crate::backend::http1::connection::Reuse;
use crate::backend::pool::{BackendConnector, InFlightGuard, PodEndpoint, Pool, SendError};
use crate::backend::ramp::Turn;
use crate::backend::reachability::{EXIT_REPORTED_WITHIN, SILENCE_REPORTED_WITHIN};
use crate::request::response::LocalReply;
use crate::routing::table::{Backend, BackendProtocol, Table};
use http::{Method, StatusCode};
use skiff_routing::Target;
use skiff_routing::annotations::Retries;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// A pod that was withdrawn or reported lost has this long to respond, before the request checks on it.
const WATCH_AFTER: Duration = Duration::from_millis(250);
/// How often a held request tries the pods that it could not reach.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// How often a request in flight checks a lost or replaced pod that still responds.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A terminating pod that still accepts connections after this time is not about to exit at its signal. Its node
/// delays that signal by up to 2 s while it has unread requests.
const EXIT_TIME: Duration = Duration::from_secs(3);
/// A request pauses after this many new pods have refused it.
const STARTING_PODS_MAX: usize = 8;
/// A pod that has served nothing gets writes after this time, because its clients may send nothing else.
const UNPROVEN_TIME: Duration = Duration::from_secs(5);

/// A Service's endpoints, with the protocol and TLS settings for this request.
pub struct Upstream<'t> {
    pub service: &'t Target,
    /// As it was when the request arrived.
    pub backend: &'t Backend,
    pub app_protocol: BackendProtocol,
    pub tls: BackendConnector<'t>,
    /// The pod to try first.
    pub preferred: Option<SocketAddr>,
    pub retries: Retries,
    pub hold_timeout: Duration,
}

/// When a request that a pod may have received is sent again (RFC 9110, section 9.2).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    Never,
    /// At once, if the pod has closed the connection or exceeded the timeout.
    AfterFailure,
    /// It has no effect, so also while the pod may still be working on it, and after a wait.
    Always,
}

impl Repeat {
    pub fn of(method: &Method) -> Repeat {
        match method {
            _ if method.is_safe() => Repeat::Always,
            _ if method.is_idempotent() => Repeat::AfterFailure,
            _ => Repeat::Never,
        }
    }
}

/// The attempts of one request.
pub struct Attempts<'a> {
    pool: &'a Pool,
    tables: &'a watch::Receiver<Arc<Table>>,
    upstream: &'a Upstream<'a>,
    repeat: Repeat,
    /// `None` while the first attempt is an ordinary one.
    history: Option<Box<History<'a>>>,
}

#[derive(Default)]
struct History<'a> {
    /// Pods that have failed the request.
    tried: Vec<SocketAddr>,
    /// Pods whose first failure did not count against them.
    excused: Vec<SocketAddr>,
    /// Pods that could not be reached. A held request tries them again.
    unreached: Vec<SocketAddr>,
    /// The same for new pods that do not listen yet. They do not count toward the limit of attempts.
    starting: Vec<SocketAddr>,
    /// The number of endpoints at the latest choice, unless that was the first.
    pod_count: Option<usize>,
    /// The response if no other pod is found.
    failure: Option<LocalReply>,
    /// Until when the servers may yet report the loss of a pod that has failed the request, or a new one may listen.
    news_due: Option<Instant>,
    /// Until when a terminating pod may yet exit at its signal.
    exit_due: Option<Instant>,
    must_not_wait: bool,
    has_waited: bool,
    turn: Option<Turn>,
    /// With its deadline.
    hold: Option<(Hold<'a>, Instant)>,
}

impl<'a> Attempts<'a> {
    pub fn new(
        pool: &'a Pool,
        tables: &'a watch::Receiver<Arc<Table>>,
        upstream: &'a Upstream<'a>,
        repeat: Repeat,
    ) -> Attempts<'a> {
        Attempts { pool, tables, upstream, repeat, history: None }
    }

    /// The pooled connections that an attempt may use.
    pub fn reuse(&self) -> Reuse {
        let is_repeated = self.repeat != Repeat::Never && self.upstream.retries.after_error;
        if is_repeated { Reuse::Any } else { Reuse::Recent }
    }

    /// The pod for the first attempt at a Service without an outage. Otherwise the caller needs [`Self::next_pod`].
    pub fn first_pod(&self) -> Option<InFlightGuard> {
        let Upstream { backend, preferred, tls, .. } = self.upstream;
        if self.history.is_some() || backend.is_replacing() {
            return None;
        }

        let candidates = if preferred.is_some() { preferred.as_slice() } else { &backend.endpoints };
        let pod = self.pool.next(candidates, &[], *tls).filter(|pod| !backend.is_lost(pod.address))?;
        Some(InFlightGuard::new(self.older_pod(&pod, backend, &[]).unwrap_or(pod)))
    }

    /// The pod that takes a write in place of a new one that has served nothing. A server may listen before it loads
    /// its application, and a write in its listen queue is lost if that fails.
    fn older_pod(&self, chosen: &PodEndpoint, backend: &Backend, failed: &[SocketAddr]) -> Option<Arc<PodEndpoint>> {
        if self.repeat == Repeat::Always || chosen.outcomes.has_served() || self.upstream.preferred.is_some() {
            return None;
        }

        let table = self.tables.borrow().clone();
        let is_new = |pod| table.arrival(self.upstream.service, pod).is_some_and(|at| at.elapsed() < UNPROVEN_TIME);
        if !is_new(chosen.address) {
            return None;
        }

        let older: Vec<_> = backend.healthy().filter(|pod| !is_new(*pod)).collect();
        self.pool.next(&older, failed, self.upstream.tls)
    }

    /// Chooses a pod from the latest table, and holds the request if one is expected. `bytes` is the request's size.
    pub async fn next_pod(&mut self, bytes: usize) -> Result<InFlightGuard, LocalReply> {
        let mut history = self.history.take().unwrap_or_default();
        history.set_outcome(HoldOutcome::Abandoned);
        history.turn = None;

        let found = self.find_pod(&mut history, bytes).await;
        history.set_outcome(if found.is_ok() { HoldOutcome::Forwarded } else { HoldOutcome::Expired });
        self.history = Some(history);
        found.map(InFlightGuard::new)
    }

    async fn find_pod(&self, history: &mut History<'a>, bytes: usize) -> Result<Arc<PodEndpoint>, LocalReply> {
        let mut latest = LatestBackend { tables: self.tables.clone(), service: self.upstream.service };
        loop {
            let backend = latest.get();
            let Some(pod) = self.choose(history, &backend) else {
                history.has_waited = true;
                self.hold(history, &mut latest, &backend, bytes).await?;
                continue;
            };

            if history.has_waited
                && let Some(deadline) = self.starts_until(&pod)
                && !pod.reachability.take_attempt(Instant::now())
            {
                history.note_starting(&pod, deadline);
                history.failure.get_or_insert_with(|| bad_gateway("the pod does not listen yet"));
                continue;
            }

            // A request that cannot be repeated would be lost with a pod that exits as soon as it is told to.
            let may_exit = backend.outage.as_ref().is_some_and(|outage| outage.is_replacing && outage.is_terminating);
            if may_exit && self.repeat != Repeat::Always && self.admit(history, bytes) {
                let now = Instant::now();
                let exit_due = *history.exit_due.get_or_insert(now + EXIT_TIME.min(self.upstream.hold_timeout));
                if now < exit_due {
                    let _ = timeout_at(exit_due, latest.changed_from(&backend)).await;
                    continue;
                }
            }
            if !backend.is_lost(pod.address) {
                if history.has_waited {
                    tokio::select! {
                        turn = pod.ramp.turn() => history.turn = turn,
                        () = latest.changed_from(&backend) => continue,
                    }
                }
                return Ok(pod);
            }

            // The servers may be the ones that are cut off. A pooled connection would not show whether they are right.
            history.has_waited = true;
            tokio::select! {
                is_reachable = pod.is_reachable() => {
                    if is_reachable {
                        return Ok(pod);
                    }
                    history.note_unreached(&pod);
                    history.failure = Some(bad_gateway("the pod's node is lost"));
                }
                () = latest.changed_from(&backend) => {}
            }
        }
    }

    fn choose(&self, history: &mut History<'a>, backend: &Backend) -> Option<Arc<PodEndpoint>> {
        history.pod_count = Some(backend.endpoints.len());
        if history.hold.is_some() {
            history.tried.retain(|pod| backend.endpoints.contains(pod));
        }

        let failure_count = history.tried.len() + history.unreached.len();
        if failure_count >= self.upstream.retries.pods_max || history.starting.len() >= STARTING_PODS_MAX {
            return None;
        }

        let failed = [&history.tried[..], &history.unreached, &history.starting].concat();
        let healthy: Vec<_> = backend.healthy().collect();
        let preferred = self.upstream.preferred.filter(|pod| healthy.contains(pod));
        let choices = [preferred.as_slice(), &healthy, &backend.endpoints];
        let pod = choices.into_iter().find_map(|candidates| self.pool.next(candidates, &failed, self.upstream.tls))?;
        Some(self.older_pod(&pod, backend, &failed).unwrap_or(pod))
    }

    /// Takes a place for the request, unless it has one. Returns whether it may wait.
    fn admit(&self, history: &mut History<'a>, bytes: usize) -> bool {
        let Upstream { service, hold_timeout, .. } = self.upstream;
        if history.must_not_wait || hold_timeout.is_zero() {
            return false;
        }

        if history.hold.is_none() {
            let hold = self.pool.holds.admit(&service.namespace, bytes);
            history.hold = hold.map(|hold| (hold, Instant::now() + *hold_timeout));
        }
        history.hold.is_some()
    }

    /// Waits until another attempt is worthwhile. The error is the response if none is.
    async fn hold(
        &self,
        history: &mut History<'a>,
        latest: &mut LatestBackend<'_>,
        backend: &Backend,
        bytes: usize,
    ) -> Result<(), LocalReply> {
        let now = Instant::now();
        let is_replacing = backend.is_replacing();
        let awaits_news = !backend.endpoints.is_empty() && history.news_due.is_some_and(|due| due > now);
        let may_wait = (is_replacing || awaits_news) && self.admit(history, bytes);
        let Some((_, deadline)) = history.hold.as_ref().filter(|_| may_wait) else {
            return Err(history.failure.take().unwrap_or_else(no_ready_pods));
        };

        if now >= *deadline {
            let seconds = self.upstream.hold_timeout.as_secs_f64();
            let late = LocalReply::without_pod(format!("the backend service had no ready pod within {seconds} s"));
            return Err(history.failure.take().filter(|_| !is_replacing).unwrap_or(late));
        }

        let is_idle = is_replacing && history.unreached.is_empty() && history.starting.is_empty();
        let until = if is_idle { *deadline } else { (now + RECONNECT_INTERVAL).min(*deadline) };
        let _ = timeout_at(until, latest.changed_from(backend)).await;
        history.unreached.clear();
        history.starting.clear();
        Ok(())
    }

    /// Completes when an attempt should be given up because its pod is lost. `is_sent` is whether the pod may have
    /// received any of the request.
    pub async fn until_lost(&self, pod: &PodEndpoint, is_sent: &AtomicBool) -> SendError {
        let mut latest = LatestBackend { tables: self.tables.clone(), service: self.upstream.service };
        let started = Instant::now();

        // An ordinary request sets no timer here. One that is earlier than all others would cost a system call.
        let backend = latest.get();
        if backend.endpoints.contains(&pod.address) && !backend.is_lost(pod.address) {
            latest.changed_from(&backend).await;
        }

        Box::pin(self.watch_pod(latest, started, pod, is_sent)).await
    }

    async fn watch_pod(
        &self,
        mut latest: LatestBackend<'_>,
        started: Instant,
        pod: &PodEndpoint,
        is_sent: &AtomicBool,
    ) -> SendError {
        tokio::time::sleep_until(started + WATCH_AFTER).await;

        let Retries { pods_max, after_error, .. } = self.upstream.retries;
        let mut is_lost = self.upstream.backend.is_lost(pod.address);

        loop {
            let backend = latest.get();
            let is_withdrawn = !backend.endpoints.contains(&pod.address);
            // A lost pod is no longer listed once it has been deleted.
            is_lost = backend.is_lost(pod.address) || (is_lost && is_withdrawn);
            let is_obsolete = match is_sent.load(Ordering::Relaxed) {
                true => is_lost && self.repeat == Repeat::Always,
                false => is_lost || is_withdrawn,
            };
            let has_alternative = after_error && pods_max > 1 && backend.healthy().next().is_some();
            if is_obsolete && has_alternative {
                break;
            }

            // This node may have missed the news of the loss. An overloaded pod is silent too, so writes stay with it.
            let may_be_lost = is_withdrawn && has_alternative && self.repeat == Repeat::Always;
            if !is_lost && !may_be_lost {
                latest.changed_from(&backend).await;
            } else if !pod.is_reachable().await && (is_lost || pod.reachability.is_silent()) {
                break;
            } else {
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        }

        match is_sent.load(Ordering::Relaxed) {
            true => SendError::NodeLost,
            false => SendError::NotSent { reason: "the pod is gone".into() },
        }
    }

    /// Whether to keep the head of a response from the client until the body begins, so that the request can still be
    /// repeated. Many servers write the two separately. The head of a stream, which has no length, must not wait.
    pub fn should_await_body(&self, body: &PodBody) -> bool {
        self.survives_node_loss() && body.is_only_announced()
    }

    /// Waits until the body begins, or until the loss of the pod would have been reported.
    pub async fn await_body(&self, pod: &PodEndpoint, body: &mut PodBody) -> Result<(), SendError> {
        let is_sent = AtomicBool::new(true);
        let loss = timeout(WATCH_AFTER + SILENCE_REPORTED_WITHIN, self.until_lost(pod, &is_sent));
        tokio::select! {
            biased;
            read = body.read_ahead() => read.map_err(|error| SendError::of_exchange(&error, false)),
            loss = loss => loss.map_or(Ok(()), Err),
        }
    }

    fn survives_node_loss(&self) -> bool {
        let Retries { pods_max, after_error, .. } = self.upstream.retries;
        self.repeat == Repeat::Always && after_error && pods_max > 1
    }

    /// If the error only shows that a new pod does not listen yet: the time until which that is expected.
    pub fn start_deadline(&self, pod: &PodEndpoint, error: &SendError) -> Option<Instant> {
        if matches!(error, SendError::NotSent { .. }) { self.starts_until(pod) } else { None }
    }

    fn starts_until(&self, pod: &PodEndpoint) -> Option<Instant> {
        let arrival = self.tables.borrow().arrival(self.upstream.service, pod.address)?;
        let deadline = arrival + self.upstream.hold_timeout;
        (pod.reachability.only_refuses_since(arrival) && Instant::now() < deadline).then_some(deadline)
    }

    /// Records a failure. The error is the response if it is final.
    pub fn failed(&mut self, pod: &PodEndpoint, error: SendError) -> Result<(), LocalReply> {
        if matches!(error, SendError::Stale { .. }) {
            // The others have been idle for longer.
            pod.idle().clear();
        }

        let should_retry = self.should_retry(pod, &error);
        let reply = match error {
            SendError::TimedOut(limit) => gateway_timeout(limit),
            error => bad_gateway(&error.into_reason()),
        };
        if !should_retry {
            return Err(reply);
        }

        tracing::debug!(pod = %pod.address, "request to pod failed; looking for another");
        self.history.get_or_insert_default().failure = Some(reply);
        Ok(())
    }

    fn should_retry(&mut self, pod: &PodEndpoint, error: &SendError) -> bool {
        let Retries { pods_max, after_error, after_timeout } = self.upstream.retries;
        let survives_node_loss = self.survives_node_loss();
        let start_deadline = self.start_deadline(pod, error);
        let history = self.history.get_or_insert_default();
        let pod_count = history.pod_count.unwrap_or(self.upstream.backend.endpoints.len());
        let may_repeat = self.repeat != Repeat::Never;

        let (is_allowed, is_excusable) = match error {
            SendError::NotSent { .. } => {
                match start_deadline {
                    Some(deadline) => history.note_starting(pod, deadline),
                    None => history.note_unreached(pod),
                }
                return after_error && pods_max > 1;
            }
            SendError::NodeLost if survives_node_loss => {
                holds::count_repeated();
                history.note_unreached(pod);
                return true;
            }
            SendError::Lost { .. } => (after_error && may_repeat, pod_count == 1 && pods_max > 1),
            SendError::Stale { .. } => (after_error && may_repeat, true),
            SendError::TimedOut(_) => (after_timeout && may_repeat, false),
            SendError::NodeLost | SendError::Invalid { .. } => (false, false),
        };

        history.must_not_wait |= self.repeat != Repeat::Always || matches!(error, SendError::TimedOut(_));
        // The pod may have closed the connection because it is exiting.
        history.news_due = history.news_due.max(Some(Instant::now() + EXIT_REPORTED_WITHIN));
        if is_excusable && !history.excused.contains(&pod.address) && history.excused.len() < pods_max {
            history.excused.push(pod.address);
        } else {
            history.tried.push(pod.address);
        }
        is_allowed && history.tried.len() < pods_max
    }
}

impl History<'_> {
    fn note_unreached(&mut self, pod: &PodEndpoint) {
        self.unreached.push(pod.address);
        // Without a failure, it has accepted another request's connection since.
        let due =
            pod.reachability.news_due().or_else(|| pod.reachability.recovered_at().map(|at| at + EXIT_REPORTED_WITHIN));
        self.news_due = self.news_due.max(due);
    }

    fn note_starting(&mut self, pod: &PodEndpoint, deadline: Instant) {
        self.starting.push(pod.address);
        self.news_due = self.news_due.max(Some(deadline));
    }

    fn set_outcome(&mut self, outcome: HoldOutcome) {
        if let Some((hold, _)) = &mut self.hold {
            hold.outcome = outcome;
        }
    }
}

/// One Service port in the latest table.
struct LatestBackend<'s> {
    tables: watch::Receiver<Arc<Table>>,
    service: &'s Target,
}

impl LatestBackend<'_> {
    /// One that no longer exists has no endpoints.
    fn get(&mut self) -> Arc<Backend> {
        self.tables.borrow_and_update().backend(self.service).cloned().unwrap_or_default()
    }

    async fn changed_from(&mut self, known: &Backend) {
        let is_known = |latest: Arc<Backend>| std::ptr::eq(&*latest, known) || *latest == *known;
        while is_known(self.get()) {
            if self.tables.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

pub fn unavailable(message: &str) -> LocalReply {
    LocalReply::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

pub fn no_ready_pods() -> LocalReply {
    LocalReply::without_pod("the backend service has no ready pods")
}

pub fn gateway_timeout(limit: Duration) -> LocalReply {
    LocalReply::new(
        StatusCode::GATEWAY_TIMEOUT,
        format!("the service did not respond within {} s", limit.as_secs_f64()),
    )
}

fn bad_gateway(reason: &str) -> LocalReply {
    tracing::debug!(reason, "request to backend failed");
    LocalReply::new(StatusCode::BAD_GATEWAY, "no pod of the service responded")
}
