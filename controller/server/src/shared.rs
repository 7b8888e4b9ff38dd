//! State that a server's background tasks and gRPC handlers share.

use super::files::Files;
use super::options::Options;
use super::{authority::Authority, images::Images, ranges::Ranges, sealing::Keeper};
use anyhow::Context as _;
use skiff_apiserver::Objects;
use skiff_identity::Subject;
use skiff_store::{PeerPem, PeerTls, Store};
use std::net::{IpAddr, SocketAddr};

/// What the parts of a server share.
pub(crate) struct Shared {
    pub options: Options,
    pub authority: Authority,
    pub files: Files,
    pub store: Store,
    pub ranges: Ranges,
    pub images: Images,
    /// The keys that seal Secrets, and the store as the API sees it: with them.
    pub sealing: Keeper,
    pub objects: Objects,
    /// This server's certificate, for when it is a client of its peers.
    pub own: skiff_identity::Own,
    /// The same, towards the other servers' stores.
    pub peer_tls: PeerTls,
    /// Whether joining machines are judged yet: before that, a token may only not have been written.
    pub admits: std::sync::atomic::AtomicBool,
}

impl Shared {
    /// The address of cluster DNS: the tenth of the Services' range.
    pub(crate) fn cluster_dns(&self) -> IpAddr {
        self.ranges.services[0].nth(10)
    }

    /// Where every server's API is.
    pub(crate) fn servers(&self) -> Vec<String> {
        self.store.members().into_iter().map(|m| m.client_addr).filter(|a| !a.is_empty()).collect()
    }
}

/// What a server shows to the other servers' stores, and whom it trusts there.
pub(crate) fn peer_pem(bundle: &str, own: skiff_identity::Pair) -> PeerPem {
    PeerPem { ca: bundle.to_owned(), certificate: own.certificate, key: own.key }
}

pub(crate) fn listen(at: SocketAddr, whom: &str) -> anyhow::Result<std::net::TcpListener> {
    std::net::TcpListener::bind(at).with_context(|| format!("listening on {at} for {whom}"))
}

/// A kubeconfig for the administrator, readable by root only.
pub(crate) fn files_for_people(shared: &Shared) -> anyhow::Result<()> {
    let admin = Subject::User { name: "kubernetes-admin".into(), group: Some("system:masters".into()) };
    let pair = shared.authority.ca().issue(&admin)?;
    let server = format!("https://127.0.0.1:{}", shared.options.listen.port());
    shared.files.write_secret("admin.kubeconfig", &skiff_client::kubeconfig(&server, &shared.authority.bundle(), &pair))
}
