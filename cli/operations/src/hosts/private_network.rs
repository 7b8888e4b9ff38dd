//! Decides when a new server advertises its `--node-ip` instead of the address of its default route.
//!
//! It does so only if the machines are known to share that network. The result is stored as `advertise` in the
//! server's settings, so no upgrade or rollback changes an address.

use super::host::{Facts, Host};
use super::targets::EXTERNAL_IP;
use crate::service::config_file::{Keys, texts};
use skiff_json::Value;
use std::net::{IpAddr, SocketAddr};

/// With any of these, the user has chosen how the machines reach each other.
const EXPLICIT: [&str; 4] = ["advertise", EXTERNAL_IP, "virtual-ip", "join"];

/// The `--node-ip` of a new machine, if that is not the address of its default route.
pub fn address(facts: &Facts, keys: &Keys) -> Option<IpAddr> {
    match facts.joined {
        Some(_) => None,
        None => second_address(|key| facts.setting(keys, key), facts.address),
    }
}

fn second_address(setting: impl Fn(&str) -> Option<String>, default: Option<IpAddr>) -> Option<IpAddr> {
    let listen = setting("listen").and_then(|address| address.parse::<SocketAddr>().ok());
    let is_bound = listen.is_some_and(|address| !address.ip().is_unspecified());
    if is_bound || EXPLICIT.into_iter().any(|key| setting(key).is_some()) {
        return None;
    }

    let list = setting("node-ip")?;
    let first: IpAddr = list.split(',').next()?.parse().ok()?;
    default.is_none_or(|default| default != first && default.is_ipv4() == first.is_ipv4()).then_some(first)
}

/// The settings with which a server advertises its [`address`]. Empty unless it reaches `server` from there.
pub async fn keys_towards(host: &Host, facts: &Facts, keys: &Keys, server: IpAddr) -> anyhow::Result<Keys> {
    let mut added = Keys::new();
    let Some(own) = address(facts, keys) else { return Ok(added) };
    if host.address_towards(server).await? != Some(own) {
        return Ok(added);
    }

    added.insert("advertise".into(), Value::String(own.to_string()));

    // Clients outside the private network use the other address.
    let mut names = keys.get("tls-san").or(facts.installed.get("tls-san")).map(texts).unwrap_or_default();
    if let Some(public) = facts.address.map(|ip| ip.to_string()).filter(|ip| !names.contains(ip)) {
        names.push(public);
        added.insert("tls-san".into(), names.into_iter().map(Value::String).collect::<Vec<_>>().into());
    }
    Ok(added)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_node_ip_of_a_second_network_is_advertised() {
        for (flags, expected) in [
            ("node-ip=10.0.0.1", true),
            ("node-ip=10.0.0.1,fd00::1 listen=0.0.0.0:7443", true),
            ("", false),
            ("node-ip=203.0.113.1", false),
            ("node-ip=fd00::1,203.0.113.1", false),
            ("node-ip=10.0.0.1 advertise=203.0.113.1", false),
            ("node-ip=10.0.0.1 listen=203.0.113.1:6443", false),
            ("node-ip=10.0.0.1 node-external-ip=203.0.113.1", false),
            ("node-ip=10.0.0.1 virtual-ip=203.0.113.9", false),
        ] {
            let setting = |key: &str| {
                flags.split(' ').find_map(|flag| flag.strip_prefix(key)?.strip_prefix('=')).map(String::from)
            };
            let found = second_address(setting, Some(IpAddr::from([203, 0, 113, 1])));
            assert_eq!(found, expected.then_some(IpAddr::from([10, 0, 0, 1])), "{flags}");
        }
    }
}
