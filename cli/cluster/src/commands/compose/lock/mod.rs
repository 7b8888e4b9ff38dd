//! The lock that lets one command at a time change a project.
//!
//! It is a ConfigMap, which every role that may deploy a project can write. It exists only while a command runs.

mod queue;

use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use queue::{EXPIRY, Entry, Process, Sightings};
use skiff_base::escape::Escape as _;
use skiff_client::{Api, ApiError};
use skiff_json::{Value, json};
use skiff_local::registry::started;
use skiff_operations::connection::encode;
use skiff_operations::deploy::is_transient;
use skiff_operations::errors::is_missing;
use skiff_operations::polling::Poller;
use skiff_types::meta;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const KEY: &str = "queue.json";
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request is retried, which covers a leader change.
const OUTAGE_MAX: Duration = Duration::from_secs(20);

pub struct Lock {
    ticket: Arc<Ticket>,
    renewal: JoinHandle<()>,
}

/// This command's place in the queue.
struct Ticket {
    api: Api,
    name: String,
    entry: Entry,
    /// When the last successful renewal was sent. Unlike `Instant`, this clock runs while a laptop sleeps.
    renewed_at: Mutex<SystemTime>,
}

fn own_process() -> Option<Process> {
    let pid = nix::unistd::getpid().as_raw();
    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    let scope = format!("{} {} {}", skiff_runtime::boot_id().trim(), namespace.display(), nix::unistd::getuid());

    Some(Process { scope, pid, start_ticks: started(pid)? })
}

fn has_exited(process: &Process) -> bool {
    started(process.pid) != Some(process.start_ticks)
}

fn is_conflict(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_some_and(|error| error.code == 409)
}

impl Lock {
    /// Waits for the commands that came earlier. `holder` describes this one to those that come later.
    pub async fn acquire(api: &Api, project: &str, holder: String, wait_max: Duration) -> anyhow::Result<Lock> {
        let ticket = Arc::new(Ticket {
            api: api.clone(),
            name: format!("compose.{project}.lock"),
            entry: Entry { id: rand::random::<u32>().into(), holder, process: own_process(), renewals: 0 },
            renewed_at: Mutex::new(SystemTime::now()),
        });
        let lock = Lock { renewal: tokio::spawn(ticket.clone().renew_forever()), ticket };

        let poller = Poller::new(POLL_INTERVAL, wait_max);
        let mut sightings = Sightings::default();
        let mut announced = None;
        loop {
            let first = lock.ticket.advance(&mut sightings).await?;
            if first.id == lock.ticket.entry.id {
                return Ok(lock);
            }

            let holder = first.holder.one_line();
            if poller.has_expired() {
                lock.release().await;
                bail!("{holder} is still changing the project {project}; try again when it has ended");
            }
            if announced != Some(first.id) {
                eprintln!("waiting for {holder}, which is changing the project {project}");
                announced = Some(first.id);
            }
            poller.pause().await;
        }
    }

    /// Fails unless this command still holds the lock. Call it before each change.
    pub async fn confirm(&self) -> anyhow::Result<()> {
        let renewed_at = *self.ticket.renewed_at.lock();
        if renewed_at.elapsed().is_ok_and(|age| age < EXPIRY / 3) {
            return Ok(());
        }

        let renewed = Poller::new(POLL_INTERVAL, OUTAGE_MAX).retry(|| self.ticket.renew(), is_transient).await;
        ensure!(
            renewed.context("renewing the project's lock")?,
            "this command was paused or cut off, and another one has taken over the project; see `skiff compose history`"
        );
        Ok(())
    }

    /// Leaves the queue if the API responds. Otherwise the entry expires.
    pub async fn release(&self) {
        self.renewal.abort();

        let id = self.ticket.entry.id;
        if let Err(error) = self.ticket.update(|queue| queue.retain(|entry| entry.id != id)).await {
            tracing::debug!("cannot release the project's lock: {error:#}");
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

impl Ticket {
    /// Joins the queue, or moves up in it. Returns its first entry.
    async fn advance(&self, sightings: &mut Sightings) -> anyhow::Result<Entry> {
        let poller = Poller::new(POLL_INTERVAL, OUTAGE_MAX);
        loop {
            let first_entry = |queue: &mut Vec<Entry>| {
                sightings.advance(queue, &self.entry, Instant::now(), has_exited);
                queue[0].clone()
            };
            match self.update(first_entry).await {
                // An API that has never responded is reported at once.
                Err(error) if is_transient(&error) && !sightings.is_empty() && !poller.has_expired() => {
                    // The holder could not renew its entry either.
                    sightings.restart(Instant::now());
                    poller.pause().await;
                }
                result => return result,
            }
        }
    }

    /// Returns false if another command has removed the entry.
    async fn renew(&self) -> anyhow::Result<bool> {
        let sent_at = SystemTime::now();
        let is_queued = self.update(|queue| queue::renew(queue, self.entry.id)).await?;

        if is_queued {
            *self.renewed_at.lock() = sent_at;
        }
        Ok(is_queued)
    }

    async fn renew_forever(self: Arc<Ticket>) {
        loop {
            sleep(RENEW_INTERVAL).await;
            if let Err(error) = self.renew().await {
                tracing::debug!("cannot renew the project's lock: {error:#}");
            }
        }
    }

    /// Edits the stored queue, and starts over if another command has written it meanwhile.
    async fn update<T>(&self, mut edit: impl FnMut(&mut Vec<Entry>) -> T) -> anyhow::Result<T> {
        let attempts = async {
            loop {
                let stored = self.read().await?;
                // A queue that someone has damaged holds nobody up.
                let before: Vec<Entry> =
                    skiff_json::from_str(meta::str_at(&stored, &["data", KEY])).unwrap_or_default();

                let mut queue = before.clone();
                let result = edit(&mut queue);
                if queue == before {
                    return Ok(result);
                }

                match self.write(&stored, &queue).await {
                    Err(error) if is_conflict(&error) || (is_missing(&error) && !stored.is_null()) => {}
                    written => return written.map(|_| result),
                }
            }
        };
        timeout(UPDATE_TIMEOUT, attempts).await.context("the API server does not respond")?
    }

    fn collection(&self) -> String {
        format!("/api/v1/namespaces/{}/configmaps", encode(&self.api.namespace))
    }

    /// Null if no command holds the lock.
    async fn read(&self) -> anyhow::Result<Value> {
        match self.api.get(&format!("{}/{}", self.collection(), self.name)).await {
            Err(error) if is_missing(&error) => Ok(Value::Null),
            result => result,
        }
    }

    async fn write(&self, stored: &Value, queue: &[Entry]) -> anyhow::Result<Value> {
        let path = format!("{}/{}", self.collection(), self.name);
        let version = meta::resource_version(stored);
        let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": self.name}});
        object["data"][KEY] = skiff_json::to_string(&queue)?.into();

        if stored.is_null() {
            self.api.post(&self.collection(), &object).await
        } else if queue.is_empty() {
            self.api.delete(&path, &json!({"preconditions": {"resourceVersion": version}})).await
        } else {
            meta::set(&mut object, "resourceVersion", version);
            self.api.put(&path, &object).await
        }
    }
}
