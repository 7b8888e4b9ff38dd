//! Starts a server's member of the store, and builds the state that its tasks share.

use crate::config::ranges::ClusterCidrs;
use crate::credentials::ca::{self, ClusterCa};
use crate::encryption::KeyManager;
use crate::images::ServerImages;
use crate::membership::{identity, join};
use crate::state::features::Features;
use crate::state::peer_pem;
use crate::{Options, ServerFiles, ServerState};
use anyhow::Context as _;
use skiff_apiserver::{EncryptionAtRest, FRONT_PROXY_KEY, ObjectStore, ServiceCidr, feed};
use skiff_fleet::{FailureDetector, Heartbeats, ObjectLoader, Publisher};
use skiff_identity::{ReloadableCert, SERVER_NAME, Subject};
use skiff_store::{PeerTls, Store};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;

/// As in kube-apiserver. Without it, a quiet server would hold the history of its last busy time for ever.
const HISTORY_AGE: std::time::Duration = std::time::Duration::from_secs(300);

/// Loads or obtains this server's identity, joining a cluster if configured, and starts its store member.
pub(super) async fn start(
    options: &Options,
    files: ServerFiles,
    peer_listener: TcpListener,
    ranges: ClusterCidrs,
) -> anyhow::Result<Features> {
    let peers = join::prepare(options, &files).await?;
    let cluster_ca = ClusterCa::load(&files, options.certificate_life).context("reading the cluster CA")?;
    let subject = subject(options, ranges.services[0]);
    let certificate =
        cluster_ca.ca().issue_for(&subject, &files.server_key()?).context("issuing this server's certificate")?;
    let peer_tls = PeerTls::new(&peer_pem(&cluster_ca.bundle(), certificate.clone()), SERVER_NAME)?.with_own_keys();
    identity::claim(options, &files, &peer_tls).await?;

    let store = Store::start(skiff_store::Config {
        dir: Some(files.store()),
        name: options.name.clone(),
        peer_addr: SocketAddr::new(options.advertise, options.peer_port).to_string(),
        client_addr: options.api_addr(),
        listener: Some(peer_listener),
        tls: Some(peer_tls.clone()),
        join: peers,
        learner: true,
        limits: skiff_store::Limits { history_age: Some(HISTORY_AGE), ..Default::default() },
        contact_host: identity::contact_host(options),
        ..Default::default()
    })
    .await?;

    let keys = KeyManager::open(&files)?;
    let objects = ObjectStore::new(store.clone(), encryption_at_rest(options, &keys)?);
    let (view, changes) = skiff_manager::follow(objects.clone(), options.disabled);

    let images = ServerImages::open(&options.data_dir.join("server/images"), &options.registries)?;
    let state = ServerState {
        options: options.clone(),
        own: ReloadableCert::new(certificate)?,
        heartbeats: Arc::new(Heartbeats::new(FailureDetector::default())),
        key_manager: keys,
        cluster_ca,
        files,
        store,
        ranges,
        objects,
        view,
        changes,
        virtual_ip: Default::default(),
        dns: Default::default(),
        is_ready: Default::default(),
        api: Default::default(),
        calls: Default::default(),
        exit: Default::default(),
    };
    Ok(Features::connect(state, images, subject, peer_tls))
}

/// Sends each node its desired state.
pub(super) fn publisher(server: &ServerState) -> Publisher {
    Publisher::new(object_loader(server.objects.clone()))
}

fn encryption_at_rest(options: &Options, keys: &KeyManager) -> anyhow::Result<EncryptionAtRest> {
    let encryption = EncryptionAtRest::new(keys.ring.clone(), &options.sealed).context("--encrypt-resources")?;
    let mut encryption = encryption.with_prefix(ca::STEP);

    // With encryption disabled, do not require an encryption key just for this entry.
    if !options.sealed.is_empty() {
        encryption = encryption.with_prefix(FRONT_PROXY_KEY);
    }
    Ok(encryption.following(keys.following()))
}

/// Returns a loader of full objects from this server's store.
fn object_loader(objects: ObjectStore) -> Arc<ObjectLoader> {
    Arc::new(move |object| {
        feed::full_object(&objects, &object.resource, &object.key, object.resource_version.parse().ok()?)
    })
}

/// Returns the certificate subject with all names and addresses of this server's API.
fn subject(options: &Options, service_cidr: ServiceCidr) -> Subject {
    let mut names: Vec<String> =
        ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"].map(String::from).to_vec();
    names.push("kubernetes.default.svc.cluster.local".into());
    names.push(options.name.clone());
    let mut addresses = vec![options.advertise, IpAddr::from(Ipv4Addr::LOCALHOST), service_cidr.nth(1)];
    addresses.extend(options.own_addresses.iter().filter(|ip| **ip != options.advertise));

    for san in &options.tls_san {
        match san.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(san.clone()),
        }
    }
    Subject::Server { name: options.name.clone(), names, addresses }
}
