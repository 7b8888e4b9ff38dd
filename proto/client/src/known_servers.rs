//! Remembers a cluster's servers between commands, and connects to another when the kubeconfig's does not respond.
//!
//! Only connections are retried, up to the end of the TLS handshake. A request is sent once, to one server.

use crate::addresses::ClusterAddresses;
use crate::dial;
use crate::kubeconfig::server::Server;
use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const NEXT_SERVER_AFTER: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct KnownServers {
    /// The server that the kubeconfig names.
    origin: Server,
    file: Option<PathBuf>,
    /// `host:port` of each server, starting with the last one that responded.
    hosts: Mutex<Vec<String>>,
    is_refreshed: AtomicBool,
}

impl KnownServers {
    /// The file's name includes the origin, because a restored copy of a cluster has the same CA.
    pub fn load(origin: Server, ca_hash: &str) -> KnownServers {
        let name = format!("{}-{ca_hash}", origin.host)
            .replace(|character: char| !character.is_ascii_alphanumeric() && character != '.', "-");
        let file = cache_dir().map(|dir| dir.join("skiff/servers").join(name));
        let text = file.as_ref().and_then(|file| std::fs::read_to_string(file).ok()).unwrap_or_default();

        let hosts = Mutex::new(vec![origin.host.clone()]);
        let known = KnownServers { origin, file, hosts, is_refreshed: AtomicBool::new(false) };
        known.add(&text);
        known
    }

    fn hosts(&self) -> MutexGuard<'_, Vec<String>> {
        self.hosts.lock()
    }

    fn add(&self, lines: &str) {
        let mut hosts = self.hosts();
        for host in lines.lines().filter(|host| host.parse::<SocketAddr>().is_ok()) {
            if !hosts.iter().any(|known| known == host) {
                hosts.push(host.to_owned());
            }
        }
    }

    /// `host:port` of the last server that responded.
    pub fn current(&self) -> String {
        self.hosts()[0].clone()
    }

    /// Returns true once, for the caller that should fetch the list.
    pub fn begin_refresh(&self) -> bool {
        !self.is_refreshed.swap(true, Ordering::Relaxed)
    }

    pub fn remember(&self, cluster: &ClusterAddresses) -> io::Result<()> {
        // Except on a server, a loopback address is a tunnel or a local cluster, whose addresses mean nothing here.
        let is_loopback = self.origin.host.starts_with("localhost:")
            || self.origin.host.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        let is_own =
            |host: &String| host.parse::<SocketAddr>().is_ok_and(|address| UdpSocket::bind((address.ip(), 0)).is_ok());
        let is_routed = !is_loopback || cluster.servers.iter().any(is_own);
        let has_choice = cluster.servers.len() > 1 || cluster.virtual_ip.is_some();

        let text = if is_routed && has_choice { cluster.servers.join("\n") } else { String::new() };
        self.add(&text);
        self.file.as_ref().map_or(Ok(()), |file| store(file, &text))
    }

    /// Connects to the origin under `name`, or to any server of the same CA.
    pub async fn connect(&self, tls: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<TlsStream<TcpStream>> {
        let hosts = self.hosts().clone();
        let connector = TlsConnector::from(tls);
        if hosts.len() == 1 {
            return connector.connect(name, self.origin.dial().await?).await;
        }

        let attempts: Vec<_> = hosts.iter().map(|host| self.attempt(host, &connector, &name)).collect();
        let (host, stream) = dial::first_success(attempts, NEXT_SERVER_AFTER).await.map_err(|error| {
            let error = error.unwrap_or_else(|| io::ErrorKind::NotConnected.into());
            io::Error::new(error.kind(), format!("{error}; also tried {}", hosts[1..].join(", ")))
        })?;

        if host != hosts[0] {
            tracing::debug!("the API at {} does not respond; using {host}", hosts[0]);
            self.hosts().sort_by_key(|known| *known != host);
        }
        Ok(stream)
    }

    async fn attempt(
        &self,
        host: &str,
        connector: &TlsConnector,
        origin_name: &ServerName<'static>,
    ) -> io::Result<(String, TlsStream<TcpStream>)> {
        let name = if host == self.origin.host { origin_name.clone() } else { skiff_identity::server_name() };
        let mut server = self.origin.clone();
        server.host = host.to_owned();

        let connect = async { connector.connect(name, server.dial().await?).await };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect).await??;
        Ok((server.host, stream))
    }
}

fn cache_dir() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))
}

fn store(file: &Path, text: &str) -> io::Result<()> {
    if std::fs::read_to_string(file).unwrap_or_default() == text {
        return Ok(());
    }

    // Under `sudo -E`, root must not leave its files in the user's cache.
    let owner = file.ancestors().find_map(|path| path.symlink_metadata().ok()).map(|found| found.uid());
    if owner != Some(std::fs::metadata("/proc/self")?.uid()) {
        return Err(io::Error::other("the cache directory belongs to another user"));
    }

    std::fs::create_dir_all(file.parent().unwrap_or(file))?;
    let temporary = file.with_added_extension(std::process::id().to_string());
    std::fs::File::create_new(&temporary).and_then(|mut new| io::Write::write_all(&mut new, text.as_bytes()))?;
    std::fs::rename(temporary, file)
}
