//! Flags for the headers and the connection limits of a node's Ingress and Gateway proxy.

use http::HeaderValue;
use serde::{Deserialize, Serialize};
use skiff_ingress::{ClientLimits, HeaderOptions};
use skiff_network::Cidr;
use std::time::Duration;

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressArgs {
    /// CIDRs of HTTP proxies in front whose X-Forwarded-For, -Proto, -Host and -Port headers are trusted
    #[arg(long, value_delimiter = ',', value_name = "CIDR", value_parser = cidr)]
    ingress_forwarded_headers_from: Vec<String>,
    /// Strict-Transport-Security header for HTTPS responses that have none, such as max-age=31536000
    #[arg(long, value_name = "VALUE", value_parser = hsts)]
    ingress_hsts: Option<String>,
    /// Maximum client connections of Ingresses and Gateways on this node [default: 8192 for each GiB of memory, and at
    /// least 4096]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    ingress_max_connections: Option<u32>,
    /// Maximum connections from one client address [default: a quarter of --ingress-max-connections]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    ingress_max_connections_per_client: Option<u32>,
    /// Seconds that an Ingress client has for the headers of its next request [default: 20]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    ingress_idle_timeout_seconds: Option<u64>,
}

impl IngressArgs {
    /// The limits on a machine with this memory, for a process that may open this many files.
    pub fn limits(&self, memory_bytes: u64, descriptors: usize) -> ClientLimits {
        let connections = self.ingress_max_connections.map(|count| count as usize);
        let usual = ClientLimits::for_machine(memory_bytes, descriptors, connections);
        let per_client = self.ingress_max_connections_per_client.map(|count| count as usize);
        ClientLimits {
            connections_per_client: per_client.unwrap_or(usual.connections_per_client),
            head_timeout: self.ingress_idle_timeout_seconds.map_or(usual.head_timeout, Duration::from_secs),
            ..usual
        }
    }

    /// The values were validated when the flags were parsed.
    pub fn headers(&self) -> HeaderOptions {
        HeaderOptions {
            forwarded_from: self.ingress_forwarded_headers_from.iter().flat_map(|range| range.parse()).collect(),
            hsts: self.ingress_hsts.as_ref().and_then(|value| value.parse().ok()),
        }
    }
}

fn cidr(text: &str) -> anyhow::Result<String> {
    Ok(text.parse::<Cidr>()?.to_string())
}

/// Browsers ignore a malformed header (RFC 6797, section 6.1).
fn hsts(text: &str) -> anyhow::Result<String> {
    let lower = text.to_ascii_lowercase();
    let mut directives = lower.split(';').map(str::trim);
    let seconds = directives.next().and_then(|first| first.strip_prefix("max-age="));
    let is_valid = seconds.is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()))
        && directives.all(|directive| matches!(directive, "includesubdomains" | "preload" | ""))
        && HeaderValue::from_str(text).is_ok();

    anyhow::ensure!(is_valid, "use max-age=SECONDS, optionally followed by \"; includeSubDomains\" and \"; preload\"");
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hsts_needs_a_lifetime_and_known_directives() {
        for valid in ["max-age=0", "max-age=31536000; includeSubDomains; preload"] {
            assert_eq!(hsts(valid).unwrap(), valid);
        }
        for invalid in ["", "true", "max-age=", "max-age=1y", "max-age=1; subdomains", "max-age=1\n"] {
            assert!(hsts(invalid).is_err(), "{invalid}");
        }
    }
}
