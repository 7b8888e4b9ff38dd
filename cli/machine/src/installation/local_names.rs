//! Resolves a server's name such as `pi.local` for a machine that joins.
//!
//! Multicast DNS needs a module of the host's C library, which a static binary cannot load. The settings get the
//! address instead. A machine that has joined uses the addresses that the servers advertise anyway.

use skiff_json::Value;
use skiff_operations::service::config_file::{Keys, texts};
use std::net::Ipv4Addr;

/// Replaces a `.local` name in `--server` or `--join` that only the host can resolve.
pub async fn resolve(mut keys: Keys) -> Keys {
    for key in ["server", "join"] {
        let address = keys.get(key).map(texts).unwrap_or_default().concat();
        let Some(name) = local_name(&address) else { continue };
        if tokio::net::lookup_host((name, 0)).await.is_ok() {
            continue;
        }

        if let Some(ip) = query_host(name).await {
            eprintln!("--{key} uses {ip}, the address of {name}, because Skiff has no multicast DNS");
            keys.insert(key.into(), Value::String(address.replacen(name, &ip.to_string(), 1)));
        }
    }
    keys
}

fn local_name(address: &str) -> Option<&str> {
    let name = address.trim_start_matches("https://").split([':', '/']).next()?;
    name.trim_end_matches('.').to_ascii_lowercase().ends_with(".local").then_some(name)
}

/// After a failure the name stays, and the attempt to join reports it.
async fn query_host(name: &str) -> Option<Ipv4Addr> {
    let output = tokio::process::Command::new("getent").args(["ahostsv4", name]).output().await.ok()?;
    String::from_utf8_lossy(&output.stdout).split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_multicast_dns_are_resolved() {
        for (address, expected) in [
            ("pi.local", Some("pi.local")),
            ("https://Pi.Local.:6443/", Some("Pi.Local.")),
            ("pi.local.example:6443", None),
            ("[fd00::1]:6443", None),
            ("", None),
        ] {
            assert_eq!(local_name(address), expected, "{address}");
        }
    }
}
