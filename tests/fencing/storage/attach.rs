//! A volume is given to one machine after another. No machine is told to stop, and each may pause for hours.

use super::Outcome;
use super::ceph::Ceph;
use futures_util::future::try_join_all;
use skiff_storage::writer::{self, Client};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const STALE_WRITE: &str = "a client wrote after its successor";
pub const STOLEN: &str = "an older attachment took the volume from a newer one";
pub const UNAWARE: &str = "a blocklisted client is still confirmed as the writer";
const STUCK: &str = "the volume cannot be attached after the faults have ended";

const IMAGE: &str = "data";
const ATTACHMENTS: u64 = 6;
const WRITES: usize = 6;

struct Volume {
    ceph: Arc<Ceph>,
    /// The revisions of the clients, in the order of their first writes.
    writers: RefCell<Vec<u64>>,
    running: RefCell<BTreeSet<String>>,
}

pub async fn run(ceph: Arc<Ceph>) -> Outcome {
    let volume = Volume { ceph, writers: RefCell::default(), running: RefCell::default() };

    volume.ceph.set_fault_percent(8);
    try_join_all((1..=ATTACHMENTS).map(|revision| volume.attachment(revision))).await?;

    volume.ceph.set_fault_percent(0);
    sleep(Duration::from_secs(60)).await;
    volume.attachment(ATTACHMENTS + 1).await?;

    let writers = volume.writers.take();
    if writers.last() == Some(&(ATTACHMENTS + 1)) { Ok(writers.len() - 1) } else { Err(STUCK) }
}

impl Volume {
    async fn attachment(&self, revision: u64) -> Result<(), &'static str> {
        let ceph = &*self.ceph;
        let client = Client { address: format!("client-{revision}"), machine: format!("machine-{}", ceph.below(3)) };
        sleep(Duration::from_secs(2 * revision)).await;
        self.pause().await;

        self.running.borrow_mut().insert(client.address.clone());
        if let Ok(fenced) = writer::fence(ceph, IMAGE, revision).await
            && fenced.admit(ceph, &client).await.is_ok()
        {
            for _ in 0..WRITES {
                self.write(&client, revision).await?;
                self.pause().await;
            }
        }

        self.running.borrow_mut().remove(&client.address);
        Ok(())
    }

    async fn write(&self, client: &Client, revision: u64) -> Result<(), &'static str> {
        let ceph = &*self.ceph;
        if !ceph.accepts(&client.address) {
            let is_confirmed = writer::is_writer(ceph, IMAGE, client).await.unwrap_or(false);
            // The agent repeats this, so a failure has no meaning.
            writer::expire_entries(ceph, &client.machine, |address| self.running.borrow().contains(address)).await.ok();
            return if is_confirmed { Err(UNAWARE) } else { Ok(()) };
        }

        let mut writers = self.writers.borrow_mut();
        match writers.last() {
            Some(last) if *last == revision => {}
            _ if writers.contains(&revision) => return Err(STALE_WRITE),
            Some(last) if *last > revision => return Err(STOLEN),
            _ => writers.push(revision),
        }
        Ok(())
    }

    async fn pause(&self) {
        let longest_ms = if self.ceph.is_faulty() { 3 * 3600 * 1000 } else { 2000 };
        sleep(Duration::from_millis(self.ceph.below(longest_ms))).await;
    }
}
