//! Normalizes the cluster registry's host names: an image pushed to `HOST:PORT/shop/web:1` is stored as
//! `skiff.local/shop/web:1`, and pods may use either name.
//!
//! Workloads keep such a name after its server is gone, so the store records the host names.

use crate::ServerState;
use skiff_registry::LOCAL_REGISTRY;
use skiff_runtime::image::ImageName;
use skiff_store::{Error, KeyRange, Op, RangeRequest, Store, Txn};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

/// Followed by `address/ADDRESS`, which stays for good, or by `server/NAME`, which follows that server's flags. Each
/// value has one host name per line.
const RECORDS: &str = "/skiff/registry-hosts/";

fn addresses(server: &ServerState) -> Vec<String> {
    let mut addresses = server.servers();
    addresses.extend(server.virtual_ip.get().map(|ip| SocketAddr::new(ip, server.options.listen.port()).to_string()));
    addresses
}

fn names_from_flags(server: &ServerState) -> Vec<String> {
    let port = server.options.listen.port();
    let mut names = server.options.registry_names.clone();
    names.extend(server.options.tls_san.iter().map(|name| format!("{name}:{port}")));
    names
}

/// Returns the current host names of this cluster's registry.
fn aliases(server: &ServerState) -> Vec<String> {
    let port = server.options.listen.port();
    let local = vec![format!("localhost:{port}"), SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()];
    [addresses(server), names_from_flags(server), local].concat()
}

fn canonicalize(name: ImageName, aliases: &[String]) -> ImageName {
    if aliases.contains(&name.registry) { ImageName { registry: LOCAL_REGISTRY.into(), ..name } } else { name }
}

/// Returns the canonical name of an image reference.
pub fn name(server: &ServerState, reference: &str) -> skiff_runtime::Result<ImageName> {
    Ok(canonicalize(ImageName::parse(reference)?, &aliases(server)))
}

/// Records the current host names.
pub async fn record(server: &ServerState) -> Result<(), Error> {
    record_hosts(&server.store, &server.options.name, &names_from_flags(server), &addresses(server)).await
}

async fn record_hosts(store: &Store, server: &str, names: &[String], addresses: &[String]) -> Result<(), Error> {
    let recorded = read(store).await?;
    let server_record = (format!("{RECORDS}server/{server}"), names.join("\n"));
    let records =
        addresses.iter().map(|address| (format!("{RECORDS}address/{address}"), address.clone())).chain([server_record]);

    for (key, hosts) in records.filter(|(key, hosts)| recorded.get(key).map_or("", String::as_str) != hosts) {
        store.txn(Txn::of(Op::put(key, hosts))).await?;
    }
    Ok(())
}

/// The canonical name, if the host is a recorded one. Another registry may have that host by now, so it is a fallback.
pub async fn by_recorded_host(store: &Store, name: &ImageName) -> Result<Option<ImageName>, Error> {
    if name.registry == LOCAL_REGISTRY {
        return Ok(None);
    }

    let is_recorded = read(store).await?.values().flat_map(|hosts| hosts.lines()).any(|host| host == name.registry);
    Ok(is_recorded.then(|| ImageName { registry: LOCAL_REGISTRY.into(), ..name.clone() }))
}

async fn read(store: &Store) -> Result<BTreeMap<String, String>, Error> {
    let request = RangeRequest { range: KeyRange::prefix(RECORDS), serializable: true, ..Default::default() };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(store.range(request).await?.kvs.iter().map(|record| (text(&record.key), text(&record.value))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_aliases_map_to_one_name() {
        let aliases = ["192.0.2.1:6443".to_owned(), "registry.example".to_owned()];
        for (reference, expected) in [
            ("192.0.2.1:6443/shop/web:1", "skiff.local/shop/web:1"),
            ("registry.example/web", "skiff.local/web:latest"),
            ("skiff.local/shop/web:1", "skiff.local/shop/web:1"),
            ("192.0.2.1:5000/shop/web:1", "192.0.2.1:5000/shop/web:1"),
            ("web:1", "docker.io/library/web:1"),
        ] {
            let name = canonicalize(ImageName::parse(reference).unwrap(), &aliases);
            assert_eq!(name.to_string(), expected, "{reference}");
        }
    }

    #[tokio::test]
    async fn a_host_outlives_its_server_but_not_its_flag() {
        let store = Store::in_memory().await;
        record_hosts(&store, "s1", &["s1.example:6443".into()], &["192.0.2.1:6443".into()]).await.unwrap();
        record_hosts(&store, "s2", &["dropped.example".into()], &["192.0.2.2:6443".into()]).await.unwrap();
        record_hosts(&store, "s2", &[], &["192.0.2.3:6443".into()]).await.unwrap();

        for (host, is_known) in [
            ("192.0.2.1:6443", true),
            ("s1.example:6443", true),
            ("192.0.2.2:6443", true),
            ("dropped.example", false),
            ("192.0.2.1:5000", false),
        ] {
            let name = ImageName::parse(&format!("{host}/shop/web:1")).unwrap();
            let found = by_recorded_host(&store, &name).await.unwrap().map(|name| name.to_string());
            assert_eq!(found.as_deref(), is_known.then_some("skiff.local/shop/web:1"), "{host}");
        }
    }
}
