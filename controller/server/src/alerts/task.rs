//! The task that turns this server's reports into requests to the receivers.
//!
//! Its loop never waits for a receiver, another server, the quorum or the disk. Those are jobs that run beside it.

use super::endpoint::Endpoint;
use super::local_copy::LocalCopy;
use super::peers;
use super::stored::{self, Receivers};
use crate::state::features::Alerts;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use skiff_alerts::{Batch, Delivery, Rejection, Role, RoleClock, Sender, Tracker};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::{Kind, Report};
use skiff_routes::alerts::{Claim, Format};
use skiff_store::Revision;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Longer than the time between reports, which wake the task anyway.
const IDLE_PERIOD: Duration = Duration::from_secs(10);
const DELIVERY_PERIOD: Duration = Duration::from_secs(1);
const REPORT_AGE_MAX: Duration = Duration::from_secs(20);
const CLAIMS_PERIOD: Duration = Duration::from_secs(5);
const WRITE_BACKOFF: Duration = Duration::from_secs(3);

/// Runs for the life of the process.
pub(crate) async fn run(server: Arc<Alerts>) -> TaskResult {
    let mut reports = server.health.subscribe();
    let copy = tasks::report(LocalCopy::read(&server).await).unwrap_or_default();
    let mut task = AlertTask::new(server, copy);

    loop {
        let period = if task.has_waiting_messages() { DELIVERY_PERIOD } else { IDLE_PERIOD };
        let mut report = None;
        tokio::select! {
            changed = reports.changed() => {
                changed?;
                report = reports.borrow_and_update().clone();
            }
            Some(done) = task.jobs.next() => task.finish(done),
            () = tokio::time::sleep(period) => {}
        }

        let refreshed = task.refresh().await;
        task.step(report.as_deref());

        let error = refreshed.err().map(|error| format!("{error:#}")).or_else(|| task.write_error.clone());
        tasks::report(error.map_or(Ok(()), Err));
    }
}

enum Done {
    Prepared,
    Sent { name: String, endpoint: Arc<Endpoint>, batch: Batch, outcome: Result<(), Rejection> },
    Claims(Vec<Claim>),
    Written(anyhow::Result<()>),
    Saved(anyhow::Result<()>),
}

struct Outlet {
    endpoint: Arc<Endpoint>,
    delivery: Delivery,
}

struct AlertTask {
    server: Arc<Alerts>,
    started: Instant,
    jobs: FuturesUnordered<BoxFuture<'static, Done>>,
    /// By the receiver's name.
    outlets: BTreeMap<String, Outlet>,
    /// Those of the receivers and the ledger in `copy`. `None` until they are read from the store.
    revisions: Option<[Revision; 2]>,
    copy: LocalCopy,
    tracker: Tracker,

    reported_at: Option<Instant>,
    has_quorum: bool,
    /// Also true under a leader that commits nothing, because most disks hang.
    is_quorum_lost: bool,
    role_clock: RoleClock,
    is_sender: bool,
    /// While this server is a candidate: when it last queried the others, and their claims.
    queried_at: Option<Instant>,
    claims: Option<Vec<Claim>>,

    is_writing: bool,
    write_error: Option<String>,
    is_saving: bool,
    /// The content of the file.
    saved: LocalCopy,
}

impl AlertTask {
    fn new(server: Arc<Alerts>, copy: LocalCopy) -> AlertTask {
        AlertTask {
            server,
            started: Instant::now(),
            jobs: FuturesUnordered::new(),
            outlets: BTreeMap::new(),
            revisions: None,
            saved: copy.clone(),
            copy,
            tracker: Tracker::default(),
            reported_at: None,
            has_quorum: false,
            is_quorum_lost: false,
            role_clock: RoleClock::default(),
            is_sender: false,
            queried_at: None,
            claims: None,
            is_writing: false,
            write_error: None,
            is_saving: false,
        }
    }

    fn has_waiting_messages(&self) -> bool {
        self.is_sender && self.outlets.keys().any(|name| self.copy.ledger.waiting_for(name).next().is_some())
    }

    /// Reads what has changed in this server's copy of the store.
    async fn refresh(&mut self) -> anyhow::Result<()> {
        let server = self.server.clone();
        if self.revisions == Some(stored::revisions(&server).await?) {
            return Ok(());
        }

        if self.copy.is_ahead_of_store(&server) && !*server.is_ready.borrow() {
            self.set_receivers(stored::decrypt(&server, &self.copy.receivers)?);
            return Ok(());
        }

        let encrypted = stored::encrypted_receivers(&server).await?;
        let receivers = stored::decrypt(&server, &encrypted.value)?;
        let stored = stored::ledger(&server).await?;
        self.revisions = Some([encrypted.revision, stored.revision]);

        let LocalCopy { base, mut ledger, .. } = std::mem::take(&mut self.copy);
        if server.store.leadership().borrow().leader.is_some() {
            ledger.withdraw_isolated(&base, &stored.value, &server.options.name);
        }
        self.copy = LocalCopy {
            receivers: encrypted.value,
            revision: encrypted.revision.max(stored.revision),
            ledger: if receivers.is_empty() { stored.value.clone() } else { ledger.rebase(&base, &stored.value) },
            base: stored.value,
        };

        self.set_receivers(receivers);
        Ok(())
    }

    fn set_receivers(&mut self, receivers: Receivers) {
        self.outlets.retain(|name, outlet| receivers.get(name) == Some(&outlet.endpoint.receiver));

        for (name, receiver) in receivers {
            if self.outlets.contains_key(&name) {
                continue;
            }

            let delivery = Delivery::new(&name, receiver.format);
            let endpoint = Arc::new(Endpoint::new(&self.server, receiver));
            self.outlets.insert(name.clone(), Outlet { endpoint: endpoint.clone(), delivery });
            self.jobs.push(Box::pin(async move {
                if let Err(error) = endpoint.client().await {
                    tracing::warn!(receiver = name, "{error}");
                }
                Done::Prepared
            }));
        }
    }

    fn step(&mut self, report: Option<&Report>) {
        if let Some(report) = report {
            // The stored ledger does not change while a flapping server's incident stays open.
            if report.has_quorum && !self.has_quorum {
                self.copy.ledger.withdraw_isolated(&self.copy.base, &self.copy.base, &self.server.options.name);
            }
            self.reported_at = Some(Instant::now());
            self.has_quorum = report.has_quorum;
            self.is_quorum_lost = report.problems.iter().any(|problem| problem.kind == Kind::QuorumLost);
        }
        let is_fresh = self.reported_at.is_some_and(|time| time.elapsed() <= REPORT_AGE_MAX);
        let now = self.started.elapsed();
        self.choose_role(is_fresh, now);

        match report {
            Some(report) if self.is_sender => {
                let with_messages = |(name, outlet): (&String, &Outlet)| {
                    (outlet.endpoint.receiver.format != Format::Heartbeat).then(|| name.clone())
                };
                let names = self.outlets.iter().filter_map(with_messages).collect();
                self.tracker.decide(report, now, &mut self.copy.ledger, &names);
            }
            Some(report) if !self.outlets.is_empty() => self.tracker.observe(report, now),
            _ => {}
        }

        if self.is_sender {
            self.copy.ledger.retain_receivers(|name| self.outlets.contains_key(name));
            self.start_requests(is_fresh && self.has_quorum && !self.is_quorum_lost, now);
        } else {
            for outlet in self.outlets.values_mut() {
                outlet.delivery.stand_by();
            }
        }
        self.persist();

        let problems = self.copy.ledger.problems();
        if *self.server.alert_problems.borrow() != problems {
            self.server.alert_problems.send_replace(problems);
        }
    }

    fn choose_role(&mut self, is_fresh: bool, now: Duration) {
        let leadership = self.server.store.leadership().borrow().clone();
        let claim = Claim {
            server: self.server.options.name.clone(),
            is_able: is_fresh && !self.outlets.is_empty(),
            is_leader: leadership.is_leader(),
            has_quorum: self.has_quorum,
            is_failing: self.outlets.values().any(|outlet| outlet.delivery.is_failing()),
        };

        // Without receivers, no leader records its term.
        let is_term_recorded = self.outlets.is_empty() || self.copy.base.term == leadership.term;
        let role = self.role_clock.role(&claim, is_term_recorded, now);
        let role = if self.outlets.is_empty() { Role::Standby } else { role };
        if role == Role::Sender {
            self.copy.ledger.term = leadership.term;
        }

        if role != Role::Candidate {
            self.claims = None;
        } else if self.queried_at.is_none_or(|time| time.elapsed() >= CLAIMS_PERIOD) {
            let server = self.server.clone();
            self.queried_at = Some(Instant::now());
            self.jobs.push(Box::pin(async move { Done::Claims(peers::claims(&server).await) }));
        }

        let is_sender = role == Role::Sender || self.claims.as_ref().is_some_and(|others| claim.wins(others));
        if is_sender != self.is_sender {
            tracing::debug!(is_sender, ?role, has_quorum = self.has_quorum, "this server's part in alerts has changed");
        }
        self.is_sender = is_sender;
        self.server.alert_claim.send_replace(claim);
    }

    fn start_requests(&mut self, is_healthy: bool, now: Duration) {
        for (name, outlet) in &mut self.outlets {
            let Some(batch) = outlet.delivery.start(&mut self.copy.ledger, is_healthy, now) else { continue };
            let name = name.clone();
            let endpoint = outlet.endpoint.clone();
            let server = self.server.clone();

            self.jobs.push(Box::pin(async move {
                let outcome = peers::deliver(&server, &endpoint, batch.messages()).await;
                Done::Sent { name, endpoint, batch, outcome }
            }));
        }
    }

    /// Writes what has changed to the store and to this server's file.
    fn persist(&mut self) {
        let is_changed = self.copy.ledger != self.copy.base;
        if !is_changed || !self.has_quorum {
            self.write_error = None;
        }

        if is_changed
            && self.has_quorum
            && !self.is_writing
            && let Some(revisions) = self.revisions
        {
            let server = self.server.clone();
            let ledger = self.copy.ledger.clone();
            self.is_writing = true;
            self.jobs.push(Box::pin(async move {
                let written = stored::write_ledger(&server, &ledger, revisions).await;
                if written.is_err() {
                    tokio::time::sleep(WRITE_BACKOFF).await;
                }
                Done::Written(written)
            }));
        }

        if !self.is_saving && self.copy != self.saved {
            let write = self.copy.clone().write(self.server.clone());
            self.saved = self.copy.clone();
            self.is_saving = true;
            self.jobs.push(Box::pin(async move { Done::Saved(write.await) }));
        }
    }

    fn finish(&mut self, done: Done) {
        match done {
            Done::Prepared => {}
            Done::Claims(claims) => self.claims = Some(claims),
            Done::Written(written) => {
                self.is_writing = false;
                self.write_error = written.err().map(|error| format!("{error:#}"));
            }
            Done::Saved(saved) => {
                self.is_saving = false;
                if let Err(error) = saved {
                    tracing::warn!(
                        "after a restart without a quorum, this server may repeat or miss alerts: {error:#}"
                    );
                }
            }
            Done::Sent { name, endpoint, batch, outcome } => {
                let outlet = self.outlets.get_mut(&name).filter(|outlet| Arc::ptr_eq(&outlet.endpoint, &endpoint));
                let Some(outlet) = outlet else { return };
                log_outcome(&name, &batch, &outcome, outlet.delivery.is_failing());

                let sender =
                    Sender { server: &self.server.options.name, now: self.started.elapsed(), time: Timestamp::now() };
                outlet.delivery.finish(&mut self.copy.ledger, &batch, outcome, &sender);
            }
        }
    }
}

fn log_outcome(receiver: &str, batch: &Batch, outcome: &Result<(), Rejection>, was_failing: bool) {
    match (outcome, batch) {
        (Ok(()), Batch::Message(message)) => {
            tracing::info!(receiver, incident = message.incident, status = ?message.status, "sent an alert");
        }
        (Ok(()), _) => {}
        (Err(error), _) if was_failing => tracing::debug!(receiver, "an alert failed again: {error}"),
        (Err(error), _) => tracing::warn!(receiver, "an alert failed, and will be retried: {error}"),
    }
}
