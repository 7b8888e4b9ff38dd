//! Heartbeats to one server; and what its answers give: their pace, and leave to go on with pods that must never run twice.

use super::{Link, RETRY};
use skiff_client::grpc;
use skiff_proto::fleet as pb;
use skiff_runtime::boottime_ms;
use skiff_types::fencing::LEASE_MS;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// How often a server hears from this node, until it asks for another pace; and what it may ask for.
const BEAT_EVERY: Duration = Duration::from_millis(250);
const BEAT_MIN_MS: u64 = 50;
const BEAT_MAX_MS: u64 = 1000;
/// Beats whose answers may still come.
const SENT_MAX: usize = 64;

/// When the last beats were sent, by their numbers: milliseconds since boot.
#[derive(Default)]
struct Sent(Mutex<VecDeque<(u64, u64)>>);

impl Sent {
    fn note(&self, sequence: u64) {
        let mut sent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if sent.len() == SENT_MAX {
            sent.pop_front();
        }
        sent.push_back((sequence, boottime_ms()));
    }

    fn at(&self, sequence: u64) -> Option<u64> {
        let sent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sent.iter().find(|(number, _)| *number == sequence).map(|(_, at_ms)| *at_ms)
    }
}

impl Link {
    /// Beats for as long as the server is one, on a connection that is made anew when it breaks.
    pub(super) async fn beat(self, addr: String) {
        let mut redial = self.inner.redial.subscribe();
        loop {
            redial.borrow_and_update();
            let shown = self.inner.own.pair().certificate;
            if let Ok(channel) = self.channel(&addr) {
                let (send, beats) = mpsc::channel(4);
                let (every_ms, sent) = (AtomicU64::new(BEAT_EVERY.as_millis() as u64), Sent::default());
                tokio::select! {
                    _ = self.hear_answers(channel, beats, &every_ms, &sent) => {}
                    () = self.send_beats(send, &shown, &every_ms, &sent) => {}
                    _ = redial.changed() => {}
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn hear_answers(
        &self,
        channel: Channel,
        beats: mpsc::Receiver<pb::Beat>,
        every_ms: &AtomicU64,
        sent: &Sent,
    ) -> Result<(), tonic::Status> {
        let mut answers = grpc::client(channel).heartbeat(ReceiverStream::new(beats)).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            // The oldest servers respond to every heartbeat and request no interval.
            if answer.every_ms > 0 {
                every_ms.store(u64::from(answer.every_ms).clamp(BEAT_MIN_MS, BEAT_MAX_MS), Ordering::Relaxed);
            }
            if let Some(sent_ms) = sent.at(answer.renewed) {
                let renew = |lease: &mut skiff_pods::Lease| {
                    lease.renew(sent_ms + LEASE_MS, answer.revision, boottime_ms());
                };
                self.inner.lease.send_modify(renew);
            }
        }
        Ok(())
    }

    async fn send_beats(&self, send: mpsc::Sender<pb::Beat>, shown: &str, every_ms: &AtomicU64, sent: &Sent) {
        let mut now = self.inner.beat_now.subscribe();
        let mut usage = self.inner.usage.subscribe();
        usage.mark_changed();
        let mut sequence = 0;
        loop {
            sequence += 1;
            let is_news = usage.has_changed().unwrap_or(false);
            let beat = pb::Beat {
                node: String::new(),
                sequence,
                shutting_down: self.inner.stopping.load(Ordering::Acquire),
                applied: self.inner.applied.load(Ordering::Acquire),
                stance: skiff_identity::stance(&self.inner.trust.pem(), shown),
                usage: is_news.then(|| usage.borrow_and_update().clone()).flatten(),
                // The pods' context has one receiver; each further one is a fenced pod's.
                holds: self.inner.lease.receiver_count() > 1,
            };
            // Before it leaves: the servers count from when it comes.
            sent.note(sequence);
            if send.send(beat).await.is_err() {
                return;
            }
            tokio::select! {
                _ = now.changed() => {}
                () = tokio::time::sleep(Duration::from_millis(every_ms.load(Ordering::Relaxed))) => {}
            }
        }
    }
}
