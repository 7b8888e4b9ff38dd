//! Applies the destination filter to registry requests. A registry chooses the URLs of tokens, layers and uploads, the
//! node requests them from its own network, and responses appear in pod events.
//!
//! A name is checked by the addresses that are actually dialled, since a separate lookup could return different ones
//! (DNS rebinding).

use crate::destination::{Blocked, TenantFilter, check_address, current_tenant};
use parking_lot::Mutex;
use skiff_tls::http::AddressFilter;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use url::Url;

/// The addresses that one registry may direct requests to.
#[derive(Clone)]
pub struct AddressPolicy {
    host: String,
    /// Whether the registry itself is on loopback, fixed by its first known address.
    local: Arc<OnceLock<bool>>,
    tenant: Option<TenantFilter>,
    /// The host and port of each URL so far, because the resolver gets no port.
    requested: Arc<Mutex<BTreeSet<(String, u16)>>>,
}

/// A name that has no address that may be dialled.
#[derive(Debug, thiserror::Error)]
#[error("{name} is blocked: {reason}")]
pub struct BlockedName {
    pub name: String,
    pub reason: &'static str,
}

impl AddressPolicy {
    pub fn of(registry: &Url) -> AddressPolicy {
        let local = address(registry).map_or_else(OnceLock::new, |address| address.is_loopback().into());
        AddressPolicy {
            host: registry.host_str().unwrap_or_default().to_owned(),
            local: Arc::new(local),
            tenant: current_tenant(),
            requested: Arc::default(),
        }
    }

    /// The reason a URL is blocked, if that is evident without DNS.
    pub fn block_reason(&self, url: &Url) -> Option<&'static str> {
        if !matches!(url.scheme(), "http" | "https") {
            return Some("it is neither HTTP nor HTTPS");
        }

        let port = url.port_or_known_default()?;
        self.requested.lock().insert((url.host_str()?.to_owned(), port));
        self.check(address(url)?, &[port]).err()
    }

    pub fn filter(&self) -> AddressFilter {
        let policy = self.clone();
        Arc::new(move |name, addresses| Ok(policy.filter_addresses(name, addresses)?))
    }

    fn check(&self, address: IpAddr, ports: &[u16]) -> Result<(), &'static str> {
        match check_address(address) {
            Err(Blocked::Loopback) if self.local.get() == Some(&true) => {}
            Err(Blocked::Loopback) => return Err("it is on this machine, and the registry is not"),
            verdict => verdict.map_err(Blocked::reason)?,
        }

        let Some(tenant) = &self.tenant else { return Ok(()) };
        ports.iter().try_for_each(|port| tenant(SocketAddr::new(address, *port))).map_err(Blocked::reason)
    }

    /// Filters a name's addresses to those that may be dialled.
    fn filter_addresses(&self, name: &str, mut addresses: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, BlockedName> {
        if name == self.host {
            self.local.get_or_init(|| addresses.iter().all(|address| address.ip().is_loopback()));
        }

        let requested = self.requested.lock();
        let ports: Vec<_> = requested.iter().filter(|(host, _)| host == name).map(|(_, port)| *port).collect();
        let blocked = |address: &SocketAddr| self.check(address.ip(), &ports).err();
        let reason = addresses.iter().find_map(blocked).unwrap_or("it has no address");
        addresses.retain(|address| blocked(address).is_none());
        if addresses.is_empty() { Err(BlockedName { name: name.into(), reason }) } else { Ok(addresses) }
    }
}

/// A URL's address, if it needs no DNS lookup.
fn address(url: &Url) -> Option<IpAddr> {
    match url.host_str()? {
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        host => host.trim_matches(['[', ']']).parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(registry: &str) -> AddressPolicy {
        AddressPolicy::of(&Url::parse(&format!("https://{registry}")).unwrap())
    }

    #[test]
    fn blocks_metadata_and_loopback_targets() {
        let check = |registry: &str, target: &str, expected: bool| {
            assert_eq!(
                policy(registry).block_reason(&Url::parse(target).unwrap()).is_none(),
                expected,
                "{registry} to {target}"
            );
        };

        check("r.example", "https://layers.example/x", true);
        check("r.example", "http://10.0.0.9:9000/x", true);
        check("r.example", "file:///etc/shadow", false);

        for loopback in ["127.0.0.1:2379", "LOCALHOST", "[::1]", "[::ffff:127.0.0.1]", "2130706433"] {
            check("r.example", &format!("http://{loopback}/"), false);
            check("localhost:5000", &format!("http://{loopback}/"), true);
        }

        let metadata_spellings = ["169.254.169.254", "0xa9fea9fe", "[::ffff:a9fe:a9fe]", "r.example@169.254.170.2"];
        for blocked in
            metadata_spellings.into_iter().chain(["[fd00:ec2::254]", "[fe80::1]", "100.100.100.200", "0.0.0.0", "[::]"])
        {
            for registry in ["r.example", "127.0.0.1:5000", blocked] {
                check(registry, &format!("http://{blocked}/"), false);
            }
        }
    }

    #[tokio::test]
    async fn a_tenants_filter_applies_to_addresses_and_names() {
        let tenant = |target: SocketAddr| if target.port() == 443 { Ok(()) } else { Err(Blocked::IngressPolicy) };
        let policy = crate::destination::on_behalf_of(Some(Arc::new(tenant)), async { policy("r.example") }).await;
        for (scheme, expected) in [("https", true), ("http", false)] {
            let allows = |host: &str| policy.block_reason(&format!("{scheme}://{host}").parse().unwrap()).is_none();
            assert_eq!([allows("192.0.2.1"), allows("a.example")], [expected, true]);
            assert_eq!(policy.filter_addresses("a.example", vec![([192, 0, 2, 1], 0).into()]).is_ok(), expected);
        }
    }

    #[test]
    fn checks_names_by_resolved_address() {
        let check = |policy: &AddressPolicy, name: &str, found: &[&str], expected: usize| {
            let found = found.iter().map(|text| SocketAddr::new(text.parse().unwrap(), 0)).collect();
            assert_eq!(policy.filter_addresses(name, found).map_or(0, |allowed| allowed.len()), expected, "{name}");
        };

        let remote = policy("r.example");
        let local = policy("r.example");
        check(&remote, "r.example", &["192.0.2.1", "127.0.0.1"], 1);

        // Its DNS record has changed (rebinding).
        check(&remote, "r.example", &["127.0.0.1"], 0);
        check(&remote, "metadata.example", &["169.254.169.254"], 0);
        check(&local, "r.example", &["127.0.0.1", "::1"], 2);
        check(&local, "tokens.example", &["127.0.0.1", "169.254.169.254"], 1);
    }
}
