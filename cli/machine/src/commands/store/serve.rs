//! `skiff store serve`: runs a store member that serves the etcd v3 API.

use super::peer_files::{PeerFiles, pem};
use super::{address, peers};
use anyhow::{Context as _, bail, ensure};
use skiff_etcd::{ClientTls, EtcdApi, EtcdSettings};
use skiff_store::{Config, Limits, PeerPem, PeerTls, Store};
use skiff_types::duration::parse_or_seconds as duration;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

/// Run a member of the store and serve the etcd v3 API
#[derive(clap::Args)]
pub struct ServeArgs {
    /// Member name
    #[arg(long, default_value = "default", help_heading = "Member")]
    name: String,
    /// Data directory [default: NAME.skiff-store]
    #[arg(long, help_heading = "Member")]
    data_dir: Option<PathBuf>,
    /// Listen address for clients: gRPC, and /health, /metrics and /version over HTTP
    #[arg(long, default_value = "127.0.0.1:2379", value_name = "HOST:PORT", help_heading = "Member")]
    listen_client: String,
    /// Listen address for peers
    #[arg(long, default_value = "127.0.0.1:2380", value_name = "HOST:PORT", help_heading = "Member")]
    listen_peer: String,
    /// Client URL to advertise [default: the client listener]
    #[arg(long, value_name = "URL", help_heading = "Member")]
    advertise_client: Option<String>,
    /// Peer address to advertise [default: the peer listener]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Member")]
    advertise_peer: Option<String>,
    /// All members of a new cluster, including this one. If unset, this member starts alone and others can join later
    #[arg(long, value_name = "NAME=HOST:PORT,...", conflicts_with = "join", help_heading = "Member")]
    initial_cluster: Option<String>,
    /// Token that distinguishes clusters bootstrapped with the same addresses
    #[arg(long, default_value = "skiff", help_heading = "Member")]
    initial_cluster_token: String,
    /// Peer addresses of a running cluster to join
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', help_heading = "Member")]
    join: Vec<String>,
    /// Join as a non-voting learner until promoted
    #[arg(long, requires = "join", help_heading = "Member")]
    learner: bool,
    /// TLS certificate (PEM) of the client listener; requires --key-file
    #[arg(long, requires = "key_file", help_heading = "TLS")]
    cert_file: Option<PathBuf>,
    #[arg(long, requires = "cert_file", help_heading = "TLS")]
    key_file: Option<PathBuf>,
    /// CA certificate (PEM) for verifying required client certificates
    #[arg(long, requires = "cert_file", help_heading = "TLS")]
    trusted_ca_file: Option<PathBuf>,
    /// Peer TLS certificate (PEM); requires --peer-key-file and --peer-trusted-ca-file
    #[arg(long, requires = "peer_key_file", requires = "peer_trusted_ca_file", help_heading = "TLS")]
    peer_cert_file: Option<PathBuf>,
    #[arg(long, requires = "peer_cert_file", help_heading = "TLS")]
    peer_key_file: Option<PathBuf>,
    /// CA certificate (PEM) for verifying peers
    #[arg(long, requires = "peer_cert_file", help_heading = "TLS")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// SAN that every member's certificate must contain
    #[arg(long, default_value = "skiff-store", help_heading = "TLS")]
    peer_server_name: String,
    /// Pin each member to a permanent key: other keys cannot act as that member, and a removed member's key is rejected
    #[arg(long, requires = "peer_cert_file", help_heading = "TLS")]
    peer_own_keys: bool,
    /// Allow serving without TLS on non-loopback addresses
    #[arg(long, help_heading = "TLS")]
    insecure: bool,
    /// Total size of all versions in bytes, above which only deletes and compaction are accepted; 0 for no limit
    #[arg(long, default_value_t = 2 << 30, help_heading = "Limits")]
    quota_bytes: usize,
    /// Minimum number of revisions that automatic compaction retains
    #[arg(long, default_value_t = 100_000, help_heading = "Limits")]
    history_revisions: usize,
    /// Age at which history is compacted, such as 90s, 30m or 12h; 0 for no age limit
    #[arg(long, default_value = "0", value_parser = duration, help_heading = "Limits")]
    history_age: Duration,
    /// History size in bytes above which it is compacted early
    #[arg(long, default_value_t = 256 << 20, help_heading = "Limits")]
    history_bytes: usize,
    /// Maximum request size in bytes
    #[arg(long, default_value_t = 3 << 19, help_heading = "Limits")]
    max_request_bytes: usize,
    /// Maximum number of operations in a transaction
    #[arg(long, default_value_t = 128, help_heading = "Limits")]
    max_txn_ops: usize,
    /// Interval of watch progress notifications
    #[arg(long, default_value = "10m", value_parser = duration, help_heading = "Limits")]
    watch_progress_interval: Duration,
}

fn listen(addr: &str, purpose: &str, allows_remote: bool) -> anyhow::Result<TcpListener> {
    let addr = address(addr)?;
    let listener = TcpListener::bind(&addr).with_context(|| format!("listening for {purpose} at {addr}"))?;
    let is_loopback = listener.local_addr()?.ip().is_loopback();
    ensure!(
        allows_remote || is_loopback,
        "{addr} is not on loopback, and without TLS anyone on the network could read and change the data: configure certificates for {purpose}, or use --insecure"
    );
    Ok(listener)
}

/// Returns a listener's address for advertising, unless it is a wildcard.
fn advertised_address(bound: SocketAddr, flag: &str) -> anyhow::Result<String> {
    ensure!(!bound.ip().is_unspecified(), "{bound} is a wildcard address that others cannot connect to: set {flag}");
    Ok(bound.to_string())
}

impl ServeArgs {
    fn peer_tls(&self) -> anyhow::Result<Option<(PeerTls, PeerFiles, PeerPem)>> {
        let (Some(certificate), Some(key), Some(ca)) =
            (self.peer_cert_file.clone(), self.peer_key_file.clone(), self.peer_trusted_ca_file.clone())
        else {
            return Ok(None);
        };
        let files = PeerFiles { ca, certificate, key };
        let loaded_pem = files.read()?;
        let tls = PeerTls::new(&loaded_pem, &self.peer_server_name)?;
        Ok(Some((if self.peer_own_keys { tls.with_own_keys() } else { tls }, files, loaded_pem)))
    }

    fn client_tls(&self) -> anyhow::Result<Option<ClientTls>> {
        let (Some(certificate), Some(key)) = (&self.cert_file, &self.key_file) else { return Ok(None) };
        let client_ca = self.trusted_ca_file.as_deref().map(pem).transpose()?;
        Ok(Some(ClientTls { certificate: pem(certificate)?, key: pem(key)?, client_ca }))
    }

    /// Returns the advertised client URL.
    fn client_url(&self, bound: SocketAddr, has_tls: bool) -> anyhow::Result<String> {
        let scheme = if has_tls { "https" } else { "http" };
        match &self.advertise_client {
            Some(url) => Ok(url.clone()),
            None => Ok(format!("{scheme}://{}", advertised_address(bound, "--advertise-client")?)),
        }
    }

    /// Builds the member's identity and cluster configuration.
    fn member(&self, peers_bound: SocketAddr) -> anyhow::Result<Config> {
        let peer_addr = match &self.advertise_peer {
            Some(addr) => address(addr)?,
            None => advertised_address(peers_bound, "--advertise-peer")?,
        };
        let initial = self.initial_cluster.as_deref().map(peers).transpose()?.unwrap_or_default();
        if !initial.is_empty() && !initial.iter().any(|peer| peer.addr == peer_addr) {
            bail!(
                "this member's peer address {peer_addr} is not in --initial-cluster; set --advertise-peer to the one that is"
            );
        }

        Ok(Config {
            name: self.name.clone(),
            peer_addr,
            join: self.join.iter().map(|text| address(text)).collect::<Result<_, _>>()?,
            initial,
            initial_token: self.initial_cluster_token.clone(),
            learner: self.learner,
            limits: Limits {
                history_revisions: self.history_revisions,
                history_bytes: self.history_bytes,
                history_age: (!self.history_age.is_zero()).then_some(self.history_age),
                quota_bytes: self.quota_bytes,
            },
            ..Config::default()
        })
    }
}

/// Runs the member until it receives a stop signal.
pub async fn run(args: ServeArgs) -> anyhow::Result<()> {
    let peer_tls = args.peer_tls()?;
    let client_tls = args.client_tls()?;
    let peer_listener = listen(&args.listen_peer, "peers", args.insecure || peer_tls.is_some())?;
    let client_listener = listen(&args.listen_client, "clients", args.insecure || client_tls.is_some())?;
    let peer_bound = peer_listener.local_addr()?;
    let client_bound = client_listener.local_addr()?;
    let client_url = args.client_url(client_bound, client_tls.is_some())?;

    let dir = args.data_dir.clone().unwrap_or_else(|| PathBuf::from(format!("{}.skiff-store", args.name)));
    let member = args.member(peer_bound)?;
    crate::data_dir::open(&dir)?;
    let store = Store::start(Config {
        dir: Some(dir.clone()),
        client_addr: client_url.clone(),
        listener: Some(peer_listener),
        tls: peer_tls.as_ref().map(|(tls, ..)| tls.clone()),
        ..member
    })
    .await?;
    if let Some((tls, files, loaded_pem)) = peer_tls {
        tokio::spawn(files.watch_for_changes(tls, loaded_pem));
    }

    let settings = EtcdSettings {
        request_bytes_max: args.max_request_bytes,
        txn_ops_max: args.max_txn_ops,
        progress_every: args.watch_progress_interval,
    };
    tracing::info!(
        member = format_args!("{:x}", store.id()),
        cluster = format_args!("{:x}", store.cluster_id()),
        data = %dir.display(),
        peers = %peer_bound,
        "serving the etcd v3 API at {client_url}"
    );

    let mut failure = store.failure();
    let serving = skiff_etcd::serve(client_listener, EtcdApi::new(store.clone(), settings), client_tls);
    let result = tokio::select! {
        served = serving => served,
        failed = failure.wait_for(Option::is_some) => match failed.as_deref() {
            Ok(Some(reason)) => Err(anyhow::anyhow!("the store stopped: {reason}")),
            _ => Ok(()),
        },
        signal = stop_signal() => signal,
    };
    store.stop().await;
    result
}

async fn stop_signal() -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("stopping");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_accept_units_and_reject_overflow() {
        let check = |text: &str, expected: Option<Duration>| assert_eq!(duration(text).ok(), expected, "{text}");
        check("90", Some(Duration::from_secs(90)));
        check("90s", Some(Duration::from_secs(90)));
        check("30m", Some(Duration::from_secs(1800)));
        check("12h", Some(Duration::from_secs(43_200)));
        check("1.5h", Some(Duration::from_secs(5400)));
        check("250ms", Some(Duration::from_millis(250)));

        for bad in [
            "",
            "h",
            "-1s",
            "1mo",
            "307445734561825861m",
            "18446744073709551615h",
            "18446744073709551615",
            "99999999999999999999s",
        ] {
            check(bad, None);
        }
    }
}
