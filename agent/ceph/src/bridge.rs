//! Client of `python/bridge.py`, through which every call to Ceph goes.

use crate::paths::Paths;
use anyhow::{Context as _, Result, bail};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use skiff_json::{Value, json};
use skiff_storage::observed::CephState;
use skiff_storage::records::Records;
use skiff_storage::writer::{Blocklist, Client};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The bridge has shorter timeouts for each step. These cover a bridge that hangs.
const TIMEOUT: Duration = Duration::from_secs(20);
const SLOW_TIMEOUT: Duration = Duration::from_secs(110);
/// The volumes of a lost machine are fenced within this time.
const FENCED_TOGETHER: Duration = Duration::from_secs(5);

#[derive(serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum Response {
    Result(Value),
    Error(String),
}

#[derive(Clone)]
pub struct Bridge {
    socket: PathBuf,
    fenced: Arc<Mutex<Vec<(Client, Instant)>>>,
}

impl Bridge {
    pub fn new(paths: &Paths) -> Bridge {
        Bridge { socket: paths.run.join("bridge.sock"), fenced: Arc::default() }
    }

    pub async fn is_running(&self) -> bool {
        UnixStream::connect(&self.socket).await.is_ok()
    }

    /// Fails if the bridge has started since the machine booted, and has exited or hangs.
    pub async fn check(&self) -> Result<()> {
        if self.socket.exists() { self.call("connection.ping", json!([])).await } else { Ok(()) }
    }

    /// Calls a function of the bridge with an array of arguments.
    pub async fn call<T: DeserializeOwned>(&self, op: &str, arguments: Value) -> Result<T> {
        let result = self.call_within(TIMEOUT, op, arguments).await?;
        skiff_json::from_value(result).with_context(|| format!("decoding the result of {op}"))
    }

    /// Calls a function that has no result and may be slow.
    pub async fn perform(&self, op: &str, arguments: Value) -> Result<()> {
        self.call_within(SLOW_TIMEOUT, op, arguments).await.map(drop)
    }

    /// Calls a function that has a result and may be slow.
    pub async fn query<T: DeserializeOwned>(&self, op: &str, arguments: Value) -> Result<T> {
        let result = self.call_within(SLOW_TIMEOUT, op, arguments).await?;
        skiff_json::from_value(result).with_context(|| format!("decoding the result of {op}"))
    }

    /// Runs a program of Ceph's image.
    pub async fn run(&self, command: &[&str]) -> Result<()> {
        self.perform("devices.run", json!([command])).await
    }

    pub async fn observe(&self) -> Result<CephState> {
        self.call("health.observe", json!([])).await
    }

    pub async fn call_within(&self, timeout: Duration, op: &str, arguments: Value) -> Result<Value> {
        let exchange = async {
            let connected = UnixStream::connect(&self.socket).await;
            let mut stream = connected.context("the node's pod ceph-client in kube-system is not running")?;
            stream.write_all(format!("{}\n", json!({"op": op, "arguments": arguments})).as_bytes()).await?;

            let mut response = Vec::new();
            stream.read_to_end(&mut response).await?;
            skiff_json::from_slice::<Response>(&response).context("the pod ceph-client exited during a call")
        };

        let started = Instant::now();
        let Ok(response) = tokio::time::timeout(timeout, exchange).await else {
            bail!("{op}: Ceph did not respond within {} s", timeout.as_secs());
        };
        tracing::debug!(op, took = ?started.elapsed(), "called Ceph");

        match response? {
            Response::Error(error) => bail!("{op}: {error}"),
            Response::Result(result) => Ok(result),
        }
    }
}

impl Records for Bridge {
    async fn read(&self, name: &str) -> Result<Option<(u64, String)>> {
        self.call("pool.read", json!([name])).await
    }

    async fn write(&self, name: &str, version: Option<u64>, text: String) -> Result<Option<u64>> {
        self.call("pool.write", json!([name, version, text])).await
    }
}

impl Blocklist for Bridge {
    async fn blocklist(&self, address: &str, seconds: u64) -> Result<()> {
        self.call("pool.blocklist", json!([address, seconds])).await
    }

    async fn expire(&self, machine: &str, address: &str, seconds: u64) -> Result<()> {
        self.call("pool.expire", json!([machine, address, seconds])).await
    }

    fn fenced_with(&self, client: &Client) -> Vec<String> {
        let mut fenced = self.fenced.lock();
        fenced.retain(|(other, since)| other != client && since.elapsed() < FENCED_TOGETHER);
        fenced.push((client.clone(), Instant::now()));

        let neighbours = fenced.iter().filter(|(other, _)| other.machine == client.machine);
        neighbours.map(|(other, _)| other.address.clone()).collect()
    }
}
