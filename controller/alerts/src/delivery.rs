//! The schedule of one receiver's requests: what goes next, and when a failed request is retried.

use crate::format::Rejection;
use crate::ledger::Ledger;
use jiff::Timestamp;
use skiff_routes::alerts::{Failure, Format, Message};
use std::time::Duration;

/// Slack accepts one message a second.
const SPACING: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(16);
/// A wrong `Retry-After` must not end the alerts.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60 * 60);
/// Half of Uptime Kuma's default interval, and within healthchecks.io's five pings a minute.
const HEARTBEAT_PERIOD: Duration = Duration::from_secs(30);
/// Alertmanager expires an alert that is not repeated, by default after five minutes.
const REFRESH_PERIOD: Duration = Duration::from_secs(60);
const FAILING_AFTER: Duration = Duration::from_secs(60);
/// How long a message that the receiver rejects as invalid holds up later ones.
const INVALID_AFTER: Duration = Duration::from_secs(10 * 60);

/// The content of one request.
#[derive(Clone, Debug, PartialEq)]
pub enum Batch {
    Message(Box<Message>),
    /// The open incidents, again.
    Refresh(Vec<Message>),
    Heartbeat,
}

impl Batch {
    pub fn messages(&self) -> &[Message] {
        match self {
            Batch::Message(message) => std::slice::from_ref(message.as_ref()),
            Batch::Refresh(messages) => messages,
            Batch::Heartbeat => &[],
        }
    }
}

/// All times are monotonic.
pub struct Delivery {
    receiver: String,
    format: Format,
    is_in_flight: bool,
    not_before: Duration,
    last_periodic: Option<Duration>,
    failures: u32,
    failing_since: Option<Duration>,
    invalid_since: Option<Duration>,
}

impl Delivery {
    pub fn new(receiver: &str, format: Format) -> Delivery {
        Delivery {
            receiver: receiver.into(),
            format,
            is_in_flight: false,
            not_before: Duration::ZERO,
            last_periodic: None,
            failures: 0,
            failing_since: None,
            invalid_since: None,
        }
    }

    pub fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// The request to start now, on the server that sends. `is_healthy` is false without a quorum or a fresh report.
    pub fn start(&mut self, ledger: &mut Ledger, is_healthy: bool, now: Duration) -> Option<Batch> {
        if self.is_in_flight || now < self.not_before {
            return None;
        }

        let has_passed = |period| self.last_periodic.is_none_or(|last| now >= last + period);
        let is_repeating = self.format == Format::Alertmanager && ledger.firing_for(&self.receiver).next().is_some();
        let next = ledger.waiting_for(&self.receiver).next().cloned();

        let batch = match next {
            _ if self.format == Format::Heartbeat => {
                (is_healthy && has_passed(HEARTBEAT_PERIOD)).then_some(Batch::Heartbeat)
            }
            Some(message) => Some(Batch::Message(Box::new(message))),
            None if is_repeating => {
                has_passed(REFRESH_PERIOD).then(|| Batch::Refresh(ledger.firing_for(&self.receiver).cloned().collect()))
            }
            None => {
                self.recover(ledger);
                None
            }
        };
        self.is_in_flight = batch.is_some();
        batch
    }

    /// Records the outcome of the request that [`Delivery::start`] returned.
    pub fn finish(&mut self, ledger: &mut Ledger, batch: &Batch, outcome: Result<(), Rejection>, sender: &Sender<'_>) {
        self.is_in_flight = false;
        self.not_before = sender.now + SPACING;

        match (outcome, batch) {
            (Ok(()), Batch::Message(message)) => ledger.dequeue(&message.id, &self.receiver),
            (Ok(()), _) => self.last_periodic = Some(sender.now),
            (Err(rejection), _) => return self.fail(ledger, batch, &rejection, sender),
        }
        self.recover(ledger);
    }

    /// Forgets this server's failures while another one sends.
    pub fn stand_by(&mut self) {
        self.failures = 0;
        self.failing_since = None;
        self.invalid_since = None;
    }

    fn recover(&mut self, ledger: &mut Ledger) {
        self.stand_by();
        ledger.failures.remove(&self.receiver);
    }

    fn fail(&mut self, ledger: &mut Ledger, batch: &Batch, rejection: &Rejection, sender: &Sender<'_>) {
        let now = sender.now;
        self.failures = self.failures.saturating_add(1);

        let backoff = SPACING.saturating_mul(2u32.saturating_pow(self.failures)).min(BACKOFF_MAX);
        let requested = rejection.retry_after().unwrap_or_default().min(RETRY_AFTER_MAX);
        self.not_before = now + backoff.max(requested);

        // The first error stays, so that an outage costs one write.
        let failing = now.saturating_sub(*self.failing_since.get_or_insert(now));
        if failing + requested >= FAILING_AFTER {
            let since = sender.time.checked_sub(failing).unwrap_or(sender.time);
            let failure = Failure { since, server: sender.server.into(), error: rejection.to_string() };
            ledger.failures.entry(self.receiver.clone()).or_insert(failure);
        }

        self.invalid_since = rejection.is_about_content().then(|| self.invalid_since.unwrap_or(now));
        let is_blocking = ledger.waiting_for(&self.receiver).nth(1).is_some();
        if let Batch::Message(message) = batch
            && self.invalid_since.take_if(|since| is_blocking && now >= *since + INVALID_AFTER).is_some()
        {
            ledger.dequeue(&message.id, &self.receiver);
        }
    }
}

/// The server that made a request, and its monotonic and wall-clock times when the request ended.
pub struct Sender<'s> {
    pub server: &'s str,
    pub now: Duration,
    pub time: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger_with(messages: usize) -> Ledger {
        let mut ledger = Ledger::default();
        for _ in 0..messages {
            ledger.enqueue(Message::test("a", Timestamp::UNIX_EPOCH), &["chat".to_owned(), "other".to_owned()].into());
        }
        ledger
    }

    fn status(code: u16, retry_after: Option<u64>) -> Result<(), Rejection> {
        Err(Rejection::Status { code, reason: String::new(), retry_after: retry_after.map(Duration::from_secs) })
    }

    /// The second of each request, and the last digit of its message's number.
    fn requests(
        format: Format,
        ledger: &mut Ledger,
        seconds: u64,
        respond: impl Fn(u64) -> Result<(), Rejection>,
    ) -> Vec<(u64, String)> {
        let mut delivery = Delivery::new("chat", format);
        let mut requests = Vec::new();

        for second in 0..seconds {
            let now = Duration::from_secs(second);
            let Some(batch) = delivery.start(ledger, second < 100, now) else { continue };
            assert_eq!(delivery.start(ledger, true, now), None, "a second request is in flight");

            requests.push((second, batch.messages().iter().map(|message| &message.id[9..10]).collect()));
            delivery.finish(ledger, &batch, respond(second), &Sender { server: "a", now, time: Timestamp::UNIX_EPOCH });
        }
        requests
    }

    #[test]
    fn messages_outlast_an_outage_in_order() {
        let mut ledger = ledger_with(2);
        let sent =
            requests(Format::Slack, &mut ledger, 60, |second| if second < 20 { status(503, None) } else { Ok(()) });

        let expected = [(0, "1"), (2, "1"), (6, "1"), (14, "1"), (30, "1"), (31, "2")];
        assert_eq!(sent, expected.map(|(second, id)| (second, id.to_owned())));
        assert_eq!(ledger.waiting_for("other").count(), 2);
    }

    #[test]
    fn retry_after_is_obeyed_up_to_a_limit() {
        for (requested, expected) in [(0, 2), (45, 45), (999_999, 3600)] {
            let respond = |second| if second == 0 { status(429, Some(requested)) } else { Ok(()) };
            assert_eq!(requests(Format::Discord, &mut ledger_with(1), 4000, respond)[1].0, expected);
        }
    }

    #[test]
    fn only_a_long_outage_is_a_problem_and_a_success_ends_it() {
        let mut ledger = ledger_with(1);
        requests(Format::Json, &mut ledger, 50, |_| status(500, None));
        assert_eq!(ledger.problems(), []);

        requests(Format::Json, &mut ledger, 80, |_| status(500, None));
        assert_eq!(ledger.problems()[0].summary, "Alerts do not reach the receiver chat");

        requests(Format::Json, &mut ledger, 1, |_| Ok(()));
        assert_eq!(ledger.problems(), []);
    }

    #[test]
    fn only_an_invalid_message_is_skipped_and_never_the_last() {
        for (code, left) in [(400, 1), (404, 3), (503, 3)] {
            let mut ledger = ledger_with(3);
            requests(Format::Slack, &mut ledger, 7200, |_| status(code, None));
            assert_eq!(ledger.waiting_for("chat").count(), left, "{code}");
        }
    }

    #[test]
    fn heartbeats_stop_with_the_quorum() {
        let sent = requests(Format::Heartbeat, &mut Ledger::default(), 300, |_| Ok(()));
        assert_eq!(sent.iter().map(|(second, _)| *second).collect::<Vec<_>>(), [0, 30, 60, 90]);
    }
}
