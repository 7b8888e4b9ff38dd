//! Connects to another server when the kubeconfig's does not respond. The kubeconfig lists the servers as they were
//! when it was written, and a cache as the last command saw them.
//!
//! Only connections are retried, up to the end of the TLS handshake. A request is sent once, to one server.

use crate::dial;
use crate::kubeconfig::server::{Server, TlsStream};
use crate::kubeconfig::server_list::ServerList;
use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_routes::addresses::ClusterAddresses;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const NEXT_SERVER_AFTER: Duration = Duration::from_millis(500);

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
    pub fn load(origin: Server, ca_hash: &str, listed: &ServerList) -> KnownServers {
        let name = format!("{}-{ca_hash}", origin.host)
            .replace(|character: char| !character.is_ascii_alphanumeric() && character != '.', "-");
        let file = cache_dir().map(|dir| dir.join("skiff/servers").join(name));
        let text = file.as_ref().and_then(|file| std::fs::read_to_string(file).ok()).unwrap_or_default();

        let hosts = Mutex::new(vec![origin.host.clone()]);
        let known = KnownServers { origin, file, hosts, is_refreshed: AtomicBool::new(false) };
        known.add(&text);

        // On a cluster's only server, its other address is no alternative.
        let listed = listed.behind(&known.origin.host);
        if listed.len() > 1 && known.is_routed(listed) {
            known.add(&listed.join("\n"));
        }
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

    /// Except on a server, a loopback address is a tunnel or a local cluster, whose addresses mean nothing here.
    fn is_routed(&self, servers: &[String]) -> bool {
        !self.origin.is_loopback() || servers.iter().any(|host| dial::is_own(host))
    }

    pub fn remember(&self, cluster: &ClusterAddresses) -> io::Result<()> {
        let is_routed = self.is_routed(&cluster.servers);
        let has_choice = cluster.servers.len() > 1 || cluster.virtual_ip.is_some();

        let text = if is_routed && has_choice { cluster.servers.join("\n") } else { String::new() };
        self.add(&text);
        self.file.as_ref().map_or(Ok(()), |file| store(file, &text))
    }

    /// Connects to the origin under `name`, or to any server of the same CA.
    pub async fn connect(&self, tls: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<TlsStream> {
        let hosts = self.hosts().clone();
        if hosts.len() == 1 {
            return self.origin.dial_tls(tls, name).await;
        }

        let attempts: Vec<_> = hosts.iter().map(|host| self.attempt(host, &tls, &name)).collect();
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
        tls: &Arc<ClientConfig>,
        origin_name: &ServerName<'static>,
    ) -> io::Result<(String, TlsStream)> {
        let name = if host == self.origin.host { origin_name.clone() } else { skiff_identity::server_name() };
        let mut server = self.origin.clone();
        server.host = host.to_owned();

        let stream = server.dial_tls(tls.clone(), name).await?;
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
    // SAFETY: a plain system call about this process.
    if owner != Some(unsafe { libc::geteuid() }) {
        return Err(io::Error::other("the cache directory belongs to another user"));
    }

    std::fs::create_dir_all(file.parent().unwrap_or(file))?;
    let temporary = file.with_added_extension(std::process::id().to_string());
    let mut new = std::fs::File::create_new(&temporary)?;
    io::Write::write_all(&mut new, text.as_bytes())?;
    AtomicFile::new(file, Durability::Unsynced).via(temporary).commit(&new)
}
