//! The audit webhook backend: sends events in batches, with retries.

use super::queue::{DroppedEvents, Line};
use crate::outbound::dialer::{Dialer, ReloadingEndpoint, WebhookRequest};
use skiff_daemon::tasks::{self, TaskResult};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

/// Batch limits: number of events, total size, and maximum delay of the first event.
const EVENTS_MAX: usize = 400;
const BYTES_MAX: usize = 8 << 20;
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Timeout of one webhook request.
const TIMEOUT_SECONDS: u64 = 30;
/// Backoff between retries. After the last one, the batch is dropped.
const RETRY_DELAYS: [Duration; 4] =
    [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4), Duration::from_secs(15)];

/// The task that delivers events to the webhook.
#[derive(Debug)]
pub struct Delivery {
    pub endpoint: ReloadingEndpoint,
    pub lines: UnboundedReceiver<Line>,
    pub lost: DroppedEvents,
}

impl Delivery {
    /// Sends batches until the queue closes.
    pub async fn run(mut self, dialer: Dialer) -> TaskResult {
        while let Some(first) = self.lines.recv().await {
            let batch = collect_batch(&mut self.lines, first).await;
            let body = encode_event_list(&batch).into();
            let request = WebhookRequest { body, timeout_seconds: TIMEOUT_SECONDS, response_bytes_max: 1 << 20 };

            let mut delays = RETRY_DELAYS.iter();
            while let Err(error) = dialer.post(&self.endpoint.now(), &request).await {
                // Client errors are permanent, so they are not retried.
                let is_retryable = error.code >= 500 || error.code == 429;
                match delays.next().filter(|_| is_retryable) {
                    Some(delay) => tokio::time::sleep(*delay).await,
                    None => {
                        self.lost.add(batch.len() as u64, &error.reason);
                        tasks::report_item_error(&format_args!("sending audit events: {}", error.reason));
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}

async fn collect_batch(lines: &mut UnboundedReceiver<Line>, first: Line) -> Vec<Line> {
    let deadline = Instant::now() + WAIT_MAX;
    let mut bytes = first.text.len();
    let mut batch = vec![first];
    while batch.len() < EVENTS_MAX && bytes < BYTES_MAX {
        let Ok(Some(line)) = tokio::time::timeout_at(deadline, lines.recv()).await else { break };
        bytes += line.text.len();
        batch.push(line);
    }
    batch
}

/// Builds an EventList from encoded events.
fn encode_event_list(batch: &[Line]) -> Vec<u8> {
    let mut body = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#.to_vec();
    for (index, line) in batch.iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        body.extend_from_slice(&line.text);
    }
    body.extend_from_slice(b"]}");
    body
}
