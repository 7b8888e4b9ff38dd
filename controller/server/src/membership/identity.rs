//! Records a server's name and address, and keeps a copy of its data directory from running beside the original.
//!
//! A server that starts at a new address has either moved or been cloned. It is a clone if its key still responds at
//! the old address. That finding is stored, or the clone would take over with outdated data when the original reboots.

use crate::config::files::ServerFiles;
use crate::config::options::Options;
use anyhow::bail;
use serde::{Deserialize, Serialize};
use skiff_store::{PeerTls, Store};
use std::net::SocketAddr;
use std::path::Path;

const LAST_START: &str = "machine.json";
/// Holds the address of the machine that has this server's identity.
const DUPLICATE: &str = "duplicate";

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LastStart {
    name: String,
    peer_addr: String,
}

fn last_start(data_dir: &Path) -> Option<LastStart> {
    skiff_json::from_slice(&std::fs::read(data_dir.join("server").join(LAST_START)).ok()?).ok()
}

/// Returns the name with which a member last started.
pub fn recorded_name(data_dir: &Path) -> Option<String> {
    last_start(data_dir).filter(|_| skiff_store::has_data(&data_dir.join("server/store"))).map(|last| last.name)
}

/// Returns the explanation and the fix if this data directory was found to duplicate a running server.
pub fn duplicate_notice(data_dir: &Path) -> Option<String> {
    let path = data_dir.join("server").join(DUPLICATE);
    let address = std::fs::read_to_string(&path).ok()?;
    Some(format!(
        "another machine, at {address}, runs with this server's identity: one is a clone of the other. To add this \
         machine, run `skiff uninstall` here, which keeps volumes, and install it with a new token and its own name. \
         If this is the original, uninstall the other machine and delete {}",
        path.display()
    ))
}

/// Fails on a clone, before its store member can vote.
pub(crate) async fn claim(options: &Options, files: &ServerFiles, tls: &PeerTls) -> anyhow::Result<()> {
    let peer_addr = SocketAddr::new(options.advertise, options.peer_port).to_string();
    let this = LastStart { name: options.name.clone(), peer_addr };
    let last = last_start(&options.data_dir);

    if let Some(last) = last.as_ref().filter(|last| last.peer_addr != this.peer_addr)
        && tls.finds_own_key_at(&last.peer_addr).await
    {
        files.write_secret(DUPLICATE, &last.peer_addr)?;
    }
    if let Some(notice) = duplicate_notice(&options.data_dir) {
        bail!(notice);
    }

    if last.as_ref() != Some(&this)
        && let Err(error) = files.write_secret(LAST_START, &skiff_json::to_string(&this)?)
    {
        tracing::warn!("cannot record this server's name and address: {error:#}");
    }
    Ok(())
}

/// Fails if the store stopped because its peers know this member on another machine.
pub(crate) fn check_stopped(options: &Options, files: &ServerFiles, store: &Store) -> anyhow::Result<()> {
    let Some(address) = store.duplicate_address() else { return Ok(()) };
    files.write_secret(DUPLICATE, &address)?;
    bail!(duplicate_notice(&options.data_dir).unwrap_or(address))
}

/// Returns the host of `--join`, where a member looks for the others when their recorded addresses fail.
pub(crate) fn contact_host(options: &Options) -> Option<String> {
    let address = skiff_client::grpc::server_address(&options.join.as_ref()?.0).ok()?;
    Some(address.rsplit_once(':')?.0.to_owned())
}
