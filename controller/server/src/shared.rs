//! State that a server's background tasks and gRPC handlers share.

use super::files::ServerFiles;
use super::options::Options;
use super::{ca::ClusterCa, encryption::KeyManager, images::ServerImages, ranges::ClusterCidrs};
use anyhow::Context as _;
use skiff_api::status::Status;
use skiff_apiserver::{ApiServer, Client, ObjectStore, UserInfo};
use skiff_fleet::Calls;
use skiff_identity::Subject;
use skiff_store::{PeerPem, PeerTls, Store};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

/// State shared by the components of a server.
pub(crate) struct ServerState {
    pub options: Options,
    pub authority: ClusterCa,
    pub files: ServerFiles,
    pub store: Store,
    pub ranges: ClusterCidrs,
    pub images: ServerImages,
    /// The keys for encryption at rest; `objects` is the store accessed through them.
    pub sealing: KeyManager,
    pub objects: ObjectStore,
    /// This server's certificate, used as a client of other servers.
    pub own: skiff_identity::ReloadableCert,
    /// The TLS configuration for store peers.
    pub peer_tls: PeerTls,
    /// Whether join requests are evaluated yet. Earlier, a valid token may not have been stored.
    pub accepts_joins: std::sync::atomic::AtomicBool,
    /// Opens streams to the agents that are connected to this server.
    pub calls: Arc<Calls>,
    /// Set once the API is ready.
    pub api: OnceLock<ApiServer>,
    pub backups: tokio::sync::watch::Sender<skiff_backup::ServerStatus>,
    pub traffic: Arc<skiff_fleet::traffic::Traffic>,
    pub elections: crate::elections::Elections,
    /// Notified when `skiff recover` asks this server to continue alone.
    pub recovery: tokio::sync::Notify,
    /// The server does not exit while a read guard is held.
    pub exit: Arc<tokio::sync::RwLock<()>>,
}

impl ServerState {
    /// Returns an in-process API client with the API server's own identity.
    pub(crate) fn client(&self) -> Result<Client, Status> {
        let api = self.api.get().ok_or_else(|| Status::service_unavailable("this server is starting; try again"))?;
        Ok(api.client(UserInfo::apiserver()))
    }

    /// Keeps the server running until a second after the result is dropped, so that a last response reaches its client.
    pub(crate) fn delay_exit(&self) -> tokio::sync::oneshot::Sender<()> {
        let guard = self.exit.clone().try_read_owned();
        let (delay, dropped) = tokio::sync::oneshot::channel();
        tokio::spawn(async move {
            let _ = dropped.await;
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            drop(guard);
        });
        delay
    }

    /// Returns the cluster DNS address, the tenth of the Service CIDR.
    pub(crate) fn cluster_dns(&self) -> IpAddr {
        self.ranges.services[0].nth(10)
    }

    /// Returns every server's API address.
    pub(crate) fn servers(&self) -> Vec<String> {
        self.store.members().into_iter().map(|m| m.client_addr).filter(|a| !a.is_empty()).collect()
    }
}

/// Builds the certificate, key and CA bundle for store peers.
pub(crate) fn peer_pem(bundle: &str, own: skiff_identity::CertPair) -> PeerPem {
    PeerPem { ca: bundle.to_owned(), certificate: own.certificate, key: own.key }
}

pub(crate) fn listen(at: SocketAddr, purpose: &str) -> anyhow::Result<std::net::TcpListener> {
    std::net::TcpListener::bind(at).with_context(|| format!("listening on {at} for {purpose}"))
}

/// Writes the admin kubeconfig, readable by root only.
pub(crate) fn write_admin_kubeconfig(shared: &ServerState) -> anyhow::Result<()> {
    let admin = Subject::User { name: "kubernetes-admin".into(), group: Some("system:masters".into()) };
    let pair = shared.authority.ca().issue_for(&admin, &shared.files.admin_key()?)?;
    let server = format!("https://127.0.0.1:{}", shared.options.listen.port());
    shared.files.write_secret("admin.kubeconfig", &skiff_client::kubeconfig(&server, &shared.authority.bundle(), &pair))
}
