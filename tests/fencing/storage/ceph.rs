//! A model of Ceph: versioned objects and a blocklist whose entries expire.

use anyhow::{Result, bail};
use skiff_storage::records::Records;
use skiff_storage::writer::Blocklist;
use skiff_test_support::Random;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const CALL_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Default)]
struct State {
    objects: BTreeMap<String, (u64, String)>,
    blocklist: BTreeMap<String, Instant>,
}

pub struct Ceph {
    state: Arc<Mutex<State>>,
    random: Mutex<Random>,
    fault_percent: AtomicU64,
}

impl Ceph {
    pub fn new(seed: u64) -> Ceph {
        Ceph { state: Arc::default(), random: Mutex::new(Random::new(seed)), fault_percent: AtomicU64::new(0) }
    }

    pub fn set_fault_percent(&self, percent: u64) {
        self.fault_percent.store(percent, Ordering::Relaxed);
    }

    pub fn below(&self, end: u64) -> u64 {
        self.random.lock().unwrap().below(end)
    }

    pub fn is_faulty(&self) -> bool {
        self.below(100) < self.fault_percent.load(Ordering::Relaxed)
    }

    pub fn accepts(&self, address: &str) -> bool {
        self.state.lock().unwrap().blocklist.get(address).is_none_or(|until| *until < Instant::now())
    }

    fn latency(&self) -> Duration {
        Duration::from_millis(self.below(if self.is_faulty() { 12_000 } else { 20 }))
    }

    /// A request may be lost, or take effect after its caller has timed out. A response may be late.
    async fn call<T: Send + 'static>(&self, effect: impl FnOnce(&mut State) -> T + Send + 'static) -> Result<T> {
        let state = self.state.clone();
        let delay = self.latency();
        if self.is_faulty() {
            sleep(delay).await;
            bail!("the request was lost");
        }

        let request = tokio::spawn(async move {
            sleep(delay).await;
            effect(&mut state.lock().unwrap())
        });
        let response = timeout(CALL_TIMEOUT, request).await??;
        sleep(self.latency()).await;
        Ok(response)
    }
}

impl Records for Ceph {
    async fn read(&self, name: &str) -> Result<Option<(u64, String)>> {
        let name = name.to_owned();
        self.call(move |state| state.objects.get(&name).cloned()).await
    }

    async fn write(&self, name: &str, version: Option<u64>, text: String) -> Result<Option<u64>> {
        let name = name.to_owned();
        let next = version.unwrap_or(0) + 1;

        self.call(move |state| {
            (state.objects.get(&name).map(|(current, _)| *current) == version).then(|| {
                state.objects.insert(name, (next, text));
                next
            })
        })
        .await
    }
}

impl Blocklist for Ceph {
    async fn blocklist(&self, address: &str, seconds: u64) -> Result<()> {
        let address = address.to_owned();
        let duration = Duration::from_secs(seconds);
        self.call(move |state| state.blocklist.insert(address, Instant::now() + duration)).await.map(drop)
    }

    async fn expire(&self, _machine: &str, address: &str, seconds: u64) -> Result<()> {
        self.blocklist(address, seconds).await
    }
}
