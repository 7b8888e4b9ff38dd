//! Renews the server's certificate at half its lifetime, with the same key and the local CA. Open connections,
//! including store peers, are unaffected; new ones use the new certificate.
//!
//! A step of the clock also renews it, because it was issued at startup, when the clock may have been wrong.

use crate::state::features::Credentials;
use crate::state::{peer_pem, server_list, write_admin_kubeconfig};
use anyhow::Context as _;
use skiff_client::ServerList;
use skiff_daemon::clock::ClockSteps;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_identity::Subject;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The members are read from memory.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum interval between checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(server: Arc<Credentials>) -> TaskResult {
    let mut clock = ClockSteps::subscribe();
    let mut has_failed = false;

    loop {
        let wait = if has_failed { Duration::ZERO } else { server.own.pair().renewal_in() };
        let wait = wait.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL);
        let has_stepped = tokio::time::timeout(wait, clock.stepped()).await.is_ok();

        let _guard = server.cluster_ca.lock();
        if has_failed || has_stepped || server.own.pair().renewal_due() {
            has_failed = tasks::report(renew_with_kubeconfig(&server)).is_none();
        }
    }
}

/// Rewrites the admin kubeconfig when a server joins, leaves or moves.
pub async fn list_servers_in_kubeconfig(server: Arc<Credentials>) -> TaskResult {
    let stored =
        std::fs::read_to_string(server.files.admin_kubeconfig()).ok().and_then(|text| skiff_json::from_str(&text).ok());
    let mut listed = stored.map(|config: skiff_json::Value| ServerList::of(&config["clusters"][0]["cluster"]));

    loop {
        let current = Some(server_list(&server));
        if listed != current {
            let _guard = server.cluster_ca.lock();
            write_admin_kubeconfig(&server)?;
            listed = current;
        }
        skiff_daemon::polling::next_round(MEMBERS_INTERVAL).await;
    }
}

fn renew_with_kubeconfig(server: &Credentials) -> anyhow::Result<()> {
    renew(server).context("renewing this server's certificate")?;
    write_admin_kubeconfig(server).context("renewing the administrator's kubeconfig")?;
    tracing::info!("this server's certificate was renewed");
    Ok(())
}

/// The caller must hold the [lock](super::ca::ClusterCa::lock). The store's certificate is replaced first,
/// because the API's determines whether renewal is due.
pub fn renew(server: &Credentials) -> anyhow::Result<()> {
    with_virtual_ip(server, server.virtual_ip.get())
}

/// Like [`renew`], for a virtual IP that is about to apply.
pub fn with_virtual_ip(server: &Credentials, virtual_ip: Option<IpAddr>) -> anyhow::Result<()> {
    let mut subject = server.subject.clone();
    if let Subject::Server { names, addresses, .. } = &mut subject {
        names.extend(server.dns.api_name());
        addresses.extend(virtual_ip);
    }

    let pair = server.cluster_ca.ca().issue_for(&subject, &server.own.pair().key)?;
    server.peer_tls.replace(&peer_pem(&server.cluster_ca.bundle(), pair.clone()))?;
    Ok(server.own.replace(pair)?)
}
