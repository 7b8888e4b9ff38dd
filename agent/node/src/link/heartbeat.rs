//! Heartbeat stream to one server. Responses set the heartbeat interval, renew the fencing lease and request probes.

use super::failures::StreamFailures;
use super::round_trip::{self, ObservedSocket};
use super::stale::Lag;
use super::{Link, RETRY};
use parking_lot::Mutex;
use skiff_client::grpc;
use skiff_daemon::polling::round_after;
use skiff_daemon::tasks::TaskResult;
use skiff_failover::fencing::LEASE_MS;
use skiff_health::placement::SOURCE_HEADER;
use skiff_proto::fleet as pb;
use skiff_runtime::boottime_ms;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// The default heartbeat interval, and the range that a server may request.
const BEAT_EVERY: Duration = Duration::from_millis(250);
const BEAT_MIN_MS: u64 = 50;
const BEAT_MAX_MS: u64 = 1000;
/// About twice the time within which a server sends an idle node its revision, which also grows with the cluster.
const STALE_AFTER_BEATS: u64 = 10;
/// Maximum number of heartbeats awaiting a response.
const MAX_PENDING_BEATS: usize = 64;
/// Maximum number of probe results in one heartbeat.
const MAX_PROBE_RESULTS: usize = 64;

/// Send times of recent heartbeats by sequence number, in milliseconds since boot.
#[derive(Default)]
struct SendTimes(Mutex<VecDeque<(u64, u64)>>);

impl SendTimes {
    fn record(&self, sequence: u64) {
        let mut sent_times = self.0.lock();
        if sent_times.len() == MAX_PENDING_BEATS {
            sent_times.pop_front();
        }
        sent_times.push_back((sequence, boottime_ms()));
    }

    fn sent_ms(&self, sequence: u64) -> Option<u64> {
        let sent_times = self.0.lock();
        sent_times.iter().find(|(number, _)| *number == sequence).map(|(_, at_ms)| *at_ms)
    }
}

impl Link {
    /// Sends heartbeats to one server, reconnecting on failure, until the server leaves the list and the task is
    /// cancelled.
    pub(super) async fn beat(self, addr: String) -> TaskResult {
        let mut failures = StreamFailures::default();
        loop {
            if let Err(error) = self.stream_beats(&addr, &mut failures).await {
                let is_server_up = self.has_session() && self.inner.connected.lock().contains_key(&addr);
                failures.record(&error, is_server_up);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn stream_beats(&self, addr: &str, failures: &mut StreamFailures) -> anyhow::Result<()> {
        let mut redial = self.inner.redial.subscribe();
        let certificate = self.inner.own.pair().certificate;
        let socket = Arc::default();
        let channel = self.quiet_channel(addr, Arc::downgrade(&socket))?;

        let (sender, beats) = mpsc::channel(4);
        let (report_reached, reached) = mpsc::channel(MAX_PROBE_RESULTS);
        let every_ms = AtomicU64::new(BEAT_EVERY.as_millis() as u64);
        let sent = SendTimes::default();
        tokio::select! {
            result = self.receive_responses((addr, channel), beats, &every_ms, &sent, &report_reached, failures) => Ok(result?),
            () = self.send_beats(&socket, sender, &certificate, &every_ms, &sent, reached) => Ok(()),
            _ = redial.changed() => Ok(()),
        }
    }

    async fn receive_responses(
        &self,
        (addr, channel): (&str, Channel),
        beats: mpsc::Receiver<pb::Beat>,
        every_ms: &AtomicU64,
        send_times: &SendTimes,
        reached: &mpsc::Sender<String>,
        failures: &mut StreamFailures,
    ) -> Result<(), tonic::Status> {
        let responses = grpc::client(channel).heartbeat(ReceiverStream::new(beats)).await?;
        let cluster = skiff_client::cluster_id::ServerCluster::of(responses.metadata());
        let source = responses.metadata().get(SOURCE_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        self.inner.sources.lock().extend(source.map(|source| (addr.to_owned(), source)));
        let mut responses = responses.into_inner();
        let mut lag = Lag::default();
        failures.clear();

        while let Some(response) = responses.message().await? {
            // The oldest servers respond to every heartbeat and request no interval.
            if response.every_ms > 0 {
                every_ms.store(u64::from(response.every_ms).clamp(BEAT_MIN_MS, BEAT_MAX_MS), Ordering::Relaxed);
            }
            if let Some(sent_ms) = send_times.sent_ms(response.renewed).filter(|_| self.is_own_cluster(&cluster)) {
                let renew = |lease: &mut skiff_pods::Lease| {
                    lease.renew(sent_ms + LEASE_MS, response.revision, boottime_ms());
                };
                self.inner.lease.send_modify(renew);
            }
            if response.renewed == 0 && response.revision > 0 && self.is_own_cluster(&cluster) {
                let patience = Duration::from_millis(every_ms.load(Ordering::Relaxed) * STALE_AFTER_BEATS);
                self.note_revision(addr, response.revision, patience, &mut lag);
            }
            for node in response.probe {
                tokio::spawn(self.clone().probe_and_report(node, reached.clone()));
            }
        }
        Ok(())
    }

    async fn probe_and_report(self, node: String, reached: mpsc::Sender<String>) {
        let result = self.probe(&node).await.and_then(|()| Ok(reached.try_send(node.clone())?));
        if let Err(error) = result {
            tracing::debug!(node, "the probe of a silent node failed: {error:#}");
        }
    }

    async fn send_beats(
        &self,
        socket: &ObservedSocket,
        sender: mpsc::Sender<pb::Beat>,
        certificate: &str,
        every_ms: &AtomicU64,
        send_times: &SendTimes,
        mut probe_results: mpsc::Receiver<String>,
    ) {
        let mut reached = Vec::new();
        let mut beat_requests = self.inner.beat_now.subscribe();
        let mut usage = self.inner.usage.subscribe();
        usage.mark_changed();
        let mut health = self.inner.health.subscribe();
        health.mark_changed();
        let mut is_stalled = self.inner.is_stalled.subscribe();

        let mut trusted_bundle = self.inner.trust.pem();
        let mut fingerprint = skiff_identity::trust_fingerprint(&trusted_bundle, certificate);
        let mut sequence = 0;

        while is_stalled.wait_for(|is_stalled| !is_stalled).await.is_ok() {
            // Parsing the certificates costs more than the rest of a heartbeat.
            let current_bundle = self.inner.trust.pem();
            if current_bundle != trusted_bundle {
                fingerprint = skiff_identity::trust_fingerprint(&current_bundle, certificate);
                trusted_bundle = current_bundle;
            }

            sequence += 1;
            let has_new_usage = usage.has_changed().unwrap_or(false);
            let has_new_health = health.has_changed().unwrap_or(false);
            let beat = pb::Beat {
                node: String::new(),
                instance: self.inner.machine.instance(),
                sequence,
                shutting_down: self.inner.stopping.load(Ordering::Acquire),
                applied: self.inner.applied.load(Ordering::Acquire),
                stance: fingerprint.clone(),
                usage: has_new_usage.then(|| usage.borrow_and_update().clone()).flatten(),
                health_json: if has_new_health { health.borrow_and_update().clone() } else { Default::default() },
                // The pod manager holds one receiver; each additional one belongs to a fenced pod.
                holds: self.inner.lease.receiver_count() > 1,
                can_probe: !self.probe_ports().is_empty(),
                reached: std::mem::take(&mut reached),
                round_trip_ms: round_trip::observed_ms(socket),
                responses: *self.inner.responses.lock(),
            };

            // Record the time before sending, because the servers count from arrival.
            send_times.record(sequence);
            if sender.send(beat).await.is_err() {
                return;
            }

            let interval = Duration::from_millis(every_ms.load(Ordering::Relaxed));
            tokio::select! {
                _ = beat_requests.changed() => {}
                _ = probe_results.recv_many(&mut reached, MAX_PROBE_RESULTS) => {}
                () = sleep_until(round_after(Instant::now(), interval)) => {}
            }
        }
    }
}
