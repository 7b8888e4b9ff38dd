//! `skiff load`: an open-loop HTTP load generator. It uses a new connection per request and prints results every 100
//! ms.
//!
//! A request fails unless it gets a complete 200 response before the timeout. Requests are sent on schedule regardless
//! of earlier ones, so a stalled server cannot hide behind a stalled client.

use anyhow::Context as _;
use parking_lot::Mutex;
use skiff_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Send HTTP requests at a steady rate and report the results.
#[derive(clap::Args, Debug)]
pub struct LoadArgs {
    /// Target address, as host:port
    target: String,
    /// Requests per second
    #[arg(long, default_value_t = 100)]
    rate: u32,
    /// Request timeout in milliseconds
    #[arg(long, default_value_t = 1000)]
    timeout_ms: u64,
}

#[derive(Default)]
struct Interval {
    ok: u64,
    /// The start time of each failed request, in Unix milliseconds.
    failed: Vec<u64>,
    slowest_ms: u64,
    by: BTreeMap<String, u64>,
    errors: BTreeMap<String, u64>,
}

/// Runs until SIGTERM. Prints one JSON line for each 100 ms interval in which a request finished.
pub async fn run(args: LoadArgs) -> anyhow::Result<()> {
    let interval: Arc<Mutex<Interval>> = Arc::default();
    let mut send_timer = tokio::time::interval(Duration::from_secs(1) / args.rate.max(1));
    let mut report_timer = tokio::time::interval(Duration::from_millis(100));
    let mut sigterm = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let mut open = VecDeque::new();

    loop {
        tokio::select! {
            _ = send_timer.tick() => {
                let timeout = Duration::from_millis(args.timeout_ms);
                open.push_back((now_ms(), tokio::spawn(send(args.target.clone(), timeout, interval.clone()))));
            }
            _ = report_timer.tick() => {
                open.retain(|(_, request)| !request.is_finished());
                print_interval(&interval, open.front().map_or_else(now_ms, |(start_ms, _)| *start_ms));
            }
            _ = sigterm.recv() => return Ok(()),
        }
    }
}

async fn send(target: String, timeout: Duration, interval: Arc<Mutex<Interval>>) {
    let started_at = std::time::Instant::now();
    let start_ms = now_ms();
    let stage = Stage::default();

    let result = match tokio::time::timeout(timeout, request(&target, &stage)).await {
        Ok(result) => result.map_err(|error| format!("{error:#}")),
        Err(_) => Err(format!("timed out: {}", stage.get())),
    };
    record_result(&interval, result, start_ms, started_at.elapsed());
}

/// The current stage of a request, for timeout messages.
#[derive(Default)]
struct Stage(Mutex<&'static str>);

impl Stage {
    fn set(&self, name: &'static str) {
        *self.0.lock() = name;
    }

    fn get(&self) -> &'static str {
        *self.0.lock()
    }
}

/// Sends one request and returns the backend's `node/version`.
async fn request(target: &str, stage: &Stage) -> anyhow::Result<String> {
    stage.set("resolve");
    let address = tokio::net::lookup_host(target).await.context("resolve")?.next().context("resolve: no address")?;

    stage.set("connect");
    let mut stream = TcpStream::connect(address).await.context("connect")?;

    stage.set("receive");
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").await.context("send")?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.context("receive")?;

    let text = String::from_utf8_lossy(&response);
    let (head, body) = text.split_once("\r\n\r\n").context("no response")?;
    anyhow::ensure!(head.starts_with("HTTP/1.1 200"), "responded with {}", head.lines().next().unwrap_or_default());
    let body: skiff_json::Value = skiff_json::from_str(body.trim()).context("incomplete response")?;
    let field = |name: &str| body[name].as_str().unwrap_or("?").to_owned();
    Ok(format!("{}/{}", field("node"), field("version")))
}

fn record_result(interval: &Mutex<Interval>, result: Result<String, String>, start_ms: u64, latency: Duration) {
    let mut interval = interval.lock();
    interval.slowest_ms = interval.slowest_ms.max(latency.as_millis() as u64);
    match result {
        Ok(responder) => {
            interval.ok += 1;
            *interval.by.entry(responder).or_default() += 1;
        }
        Err(error) => {
            interval.failed.push(start_ms);
            *interval.errors.entry(error).or_default() += 1;
        }
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |duration| duration.as_millis() as u64)
}

/// Every request that began before `settled_ms` has finished.
fn print_interval(interval: &Mutex<Interval>, settled_ms: u64) {
    let totals = std::mem::take(&mut *interval.lock());
    if totals.ok == 0 && totals.failed.is_empty() {
        return;
    }
    let at_ms = now_ms();
    println!(
        "{}",
        json!({"at_ms": at_ms, "settled_ms": settled_ms, "ok": totals.ok, "failed_begun_ms": totals.failed, "slowest_ms": totals.slowest_ms, "by": totals.by, "errors": totals.errors})
    );
}
