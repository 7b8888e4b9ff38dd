//! Chooses a proxy by `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, as kubectl does. Loopback addresses never use one.
//!
//! hyper-util's matcher differs from Go's: it has no ports and no `*.`, and its `*` does not cover IP addresses.

use super::tunnel::Proxy;
use ipnet::IpNet;
use std::net::IpAddr;

/// The default has no proxy.
#[derive(Clone, Debug, Default)]
pub struct Proxies {
    https: Option<Proxy>,
    http: Option<Proxy>,
    /// The entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
}

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Proxies {
    /// Reads the variables in upper case, or else in lower case.
    pub fn from_env() -> Proxies {
        Proxies::read(&|name| std::env::var(name).ok())
    }

    /// Adds the conventions of curl, for registries and buckets: `ALL_PROXY` is the default, and `.example.com` in
    /// `NO_PROXY` also covers `example.com`.
    pub fn like_curl(self) -> Proxies {
        let default = proxy(&|name| std::env::var(name).ok(), "ALL_PROXY");
        Proxies {
            https: self.https.or(default.clone()),
            http: self.http.or(default),
            exceptions: self.exceptions.iter().map(|entry| entry.trim_start_matches('.').to_owned()).collect(),
        }
    }

    pub(crate) fn read(environment: Environment<'_>) -> Proxies {
        let exceptions = variable(environment, "NO_PROXY").unwrap_or_default().to_ascii_lowercase();
        Proxies {
            https: proxy(environment, "HTTPS_PROXY"),
            http: proxy(environment, "HTTP_PROXY"),
            exceptions: exceptions.split(',').map(|entry| entry.trim().to_owned()).collect(),
        }
    }

    /// The proxy for a host, which has no brackets.
    pub fn choose(&self, is_tls: bool, host: &str, port: u16) -> Option<&Proxy> {
        let host = host.to_ascii_lowercase();
        if is_loopback(&host) || self.exceptions.iter().any(|entry| covers(entry, &host, port)) {
            return None;
        }
        if is_tls { self.https.as_ref() } else { self.http.as_ref() }
    }
}

/// Whether a host without brackets is `localhost` or a loopback address.
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.to_canonical().is_loopback())
}

fn variable(environment: Environment<'_>, name: &str) -> Option<String> {
    [name, &name.to_ascii_lowercase()].into_iter().filter_map(environment).find(|value| !value.is_empty())
}

fn proxy(environment: Environment<'_>, name: &str) -> Option<Proxy> {
    Proxy::parse(&variable(environment, name)?).inspect_err(|error| tracing::warn!("ignoring {name}: {error}")).ok()
}

fn covers(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if entry == "*" {
        return true;
    }
    if let Ok(network) = entry.parse::<IpNet>() {
        return address.is_some_and(|address| network.contains(&address));
    }

    // An entry with another port retains it, and so matches no host.
    let is_bare_address = entry.parse::<IpAddr>().is_ok();
    let entry = if is_bare_address { entry } else { entry.strip_suffix(&format!(":{port}")).unwrap_or(entry) };
    if address.is_some() {
        return entry.trim_matches(['[', ']']).parse().ok() == address;
    }

    let domain = entry.strip_prefix("*.").or(entry.strip_prefix('.')).unwrap_or(entry);
    host == entry || (!domain.is_empty() && host.ends_with(&format!(".{domain}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Proxies {
        Proxies::read(&|name| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.to_string()))
    }

    #[test]
    fn no_proxy_has_domains_addresses_networks_and_ports() {
        for (no_proxy, direct, proxied) in [
            ("", "localhost 127.0.0.2 ::1", "a.example a.example. 192.0.2.1"),
            ("*", "a.example 192.0.2.1", ""),
            ("x, A.example ,", "a.example b.A.example", "ba.example example"),
            (".a.example,*.b.example", "x.a.example x.b.example", "a.example b.example"),
            ("a.example:6443,b.example:443", "a.example", "b.example"),
            ("192.0.2.0/25,192.0.2.200:6443,2.201", "192.0.2.9 192.0.2.200", "192.0.2.201 a.example"),
            ("2001:db8::1:6443,[2001:db8::2]:6443", "2001:db8:0::1:6443 2001:db8::2", "2001:db8::1"),
        ] {
            let proxies = read(&[("HTTPS_PROXY", "proxy.example"), ("no_proxy", no_proxy)]);
            let is_proxied = |host| proxies.choose(true, host, 6443).is_some();

            assert!(!direct.split_whitespace().any(is_proxied), "{no_proxy}");
            assert!(proxied.split_whitespace().all(is_proxied), "{no_proxy}");
        }
    }

    #[test]
    fn upper_case_wins_unless_it_is_empty() {
        let proxies = read(&[("HTTPS_PROXY", "a:1"), ("https_proxy", "b"), ("HTTP_PROXY", ""), ("http_proxy", "c")]);
        let chosen = [true, false].map(|is_tls| proxies.choose(is_tls, "a.example", 1).unwrap().address());
        assert_eq!(chosen, ["a:1", "c:80"]);
    }
}
