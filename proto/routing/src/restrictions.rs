//! Recognizes the annotations of other Ingress controllers that can restrict access.
//!
//! Serving an Ingress without such a restriction would expose what its author meant to protect. Unless
//! [`annotations`](crate::annotations) reads the annotation, the Ingress's routes are denied.

use crate::snippets;
pub use crate::snippets::is_harmless_request_header;

/// The annotation that lists an Ingress's Traefik middlewares. It counts as a restriction here, because only the
/// servers can look the middlewares up. They withhold it from the agents if all are harmless.
pub const TRAEFIK_MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

/// The requests that an unenforced annotation causes to be denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The paths and the default backend of the Ingress.
    Paths,
    /// Every path of its hosts, including those of other Ingresses, because the original controller applies it to the
    /// entire virtual server.
    Hosts,
}

/// The annotation prefixes of ingress-nginx, F5 NGINX, Traefik, both HAProxy controllers, OpenShift, Kong, APISIX,
/// Contour, Pomerium, Skipper, Higress, Citrix, ngrok and the controllers of AWS and Azure. Subdomains count.
const CONTROLLERS: [&str; 18] = [
    "ingress.kubernetes.io",
    "nginx.org",
    "nginx.com",
    "traefik.io",
    "haproxy.org",
    "haproxy.com",
    "haproxy-ingress.github.io",
    "router.openshift.io",
    "konghq.com",
    "apisix.apache.org",
    "projectcontour.io",
    "pomerium.io",
    "zalando.org",
    "higress.io",
    "citrix.com",
    "ngrok.com",
    "bunkerweb.io",
    "ingress.bluemix.net",
];

/// Substrings of annotation names, compared without case or punctuation. Controllers often add variants, so exact names
/// would miss some.
const FOR_HOSTS: [&str; 10] = [
    "serversnippet",
    "streamsnippet",
    "authtls",
    "mutualauth",
    "clientca",
    "tlsoption",
    "tlsclientca",
    "frontendconfigsnippet",
    "configfrontend",
    "waf",
];
const FOR_PATHS: [&str; 29] = [
    // Authentication.
    "auth",
    "jwt",
    "oidc",
    // Client addresses and request methods.
    "whitelist",
    "allowlist",
    "blacklist",
    "blocklist",
    "denylist",
    "inboundcidrs",
    "securitygroup",
    "allowed",
    "blockhttp",
    "methods",
    // Free-form configuration, and references to objects that may hold any restriction.
    "snippet",
    "configbackend",
    "middleware",
    "plugin",
    "policy",
    "policies",
    "skipperfilter",
    "skipperpredicate",
    "skipperroutes",
    "conditions",
    "routeacl",
    // Web application firewalls.
    "modsecurity",
    "owasp",
    "appprotect",
    // Listeners that only an internal network reaches.
    "useprivateip",
    "internal",
];
/// Names that contain one of the parts above and restrict nothing.
const HARMLESS: [&str; 9] = [
    "cors",
    "sslpolicy",
    "sslnegotiationpolicy",
    "referrerpolicy",
    "securitypolicy",
    "limitwhitelist",
    "limitallowlist",
    "authrealm",
    "loadbalancerpolicy",
];

/// Whether an annotation is addressed to a known Ingress controller.
pub(crate) fn is_of_controller(key: &str) -> bool {
    let (prefix, _) = key.split_once('/').unwrap_or_default();
    CONTROLLERS.iter().any(|domain| {
        prefix.strip_suffix(domain).is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
    })
}

/// Whether an annotation is a configuration snippet in which no directive can restrict access.
pub fn is_harmless_snippet(key: &str, value: &str) -> bool {
    match key.split_once('/').filter(|_| is_of_controller(key)).unwrap_or_default().1 {
        "configuration-snippet" | "server-snippet" | "location-snippets" | "server-snippets" => {
            snippets::is_harmless_for_nginx(value)
        }
        "backend-config-snippet" | "config-backend" => snippets::is_harmless_for_haproxy(value),
        _ => false,
    }
}

/// The scope that an annotation restricts, or `None` if it restricts nothing.
pub fn scope(key: &str, value: &str) -> Option<Scope> {
    let (_, name) = key.split_once('/').filter(|_| is_of_controller(key))?;
    let name: String =
        name.chars().filter(char::is_ascii_alphanumeric).map(|character| character.to_ascii_lowercase()).collect();
    let contains_any = |parts: &[&str]| parts.iter().any(|part| name.contains(part));

    match (name.as_str(), value.trim().to_ascii_lowercase().as_str()) {
        ("scheme" | "routerentrypoints", listeners) => listeners.contains("internal").then_some(Scope::Paths),
        // Charts render these for a feature that is turned off.
        (_, "" | "false" | "off" | "none") => None,
        _ if contains_any(&HARMLESS) || is_harmless_snippet(key, value) => None,
        (_, ranges) if contains_any(&["whitelist", "allowlist", "inboundcidrs"]) && allows_all(ranges) => None,
        _ if contains_any(&FOR_HOSTS) => Some(Scope::Hosts),
        _ => contains_any(&FOR_PATHS).then_some(Scope::Paths),
    }
}

fn allows_all(ranges: &str) -> bool {
    ranges.split([',', ' ']).any(|range| range == "0.0.0.0/0") && !ranges.contains('!')
}

/// The widest restriction among an Ingress's annotations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restriction<'a> {
    pub scope: Scope,
    pub annotation: &'a str,
}

impl<'a> Restriction<'a> {
    pub fn find(annotations: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<Restriction<'a>> {
        let restriction = |(annotation, value)| Some(Restriction { scope: scope(annotation, value)?, annotation });
        annotations.into_iter().filter_map(restriction).min_by_key(|candidate| std::cmp::Reverse(candidate.scope))
    }
}

impl std::fmt::Display for Restriction<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let denied = if self.scope == Scope::Hosts { "hosts" } else { "paths" };
        write!(
            f,
            "annotation {} can restrict access and Skiff does not enforce it, so requests for this Ingress's {denied} get 403; remove the annotation to serve them unrestricted, or set an ingressClassName whose controller enforces it",
            self.annotation
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(expected: Option<Scope>, annotations: &[&str]) {
        for text in annotations {
            let text = text.replace("NGINX", "nginx.ingress.kubernetes.io");
            let (key, value) = text.split_once('=').unwrap_or((&text, "x"));
            assert_eq!(scope(key, value), expected, "{text}");
        }
    }

    #[test]
    fn access_restrictions_of_common_controllers_are_recognised() {
        let paths = [
            "NGINX/whitelist-source-range=192.0.2.1/32",
            "NGINX/allowlist-source-range",
            "NGINX/denylist-source-range=0.0.0.0/0",
            "NGINX/auth-type",
            "NGINX/auth-url",
            "NGINX/configuration-snippet",
            "NGINX/enable-modsecurity=true",
            "ingress.kubernetes.io/auth-secret",
            "traefik.ingress.kubernetes.io/router.middlewares",
            "haproxy.org/allow-list",
            "haproxy.org/backend-config-snippet",
            "haproxy-ingress.github.io/oauth",
            "haproxy.router.openshift.io/ip_whitelist",
            "konghq.com/plugins",
            "konghq.com/methods=GET",
            "nginx.org/basic-auth-secret",
            "nginx.com/jwt-key",
            "k8s.apisix.apache.org/blocklist-source-range",
            "alb.ingress.kubernetes.io/scheme=internal",
            "ingress.pomerium.io/allowed_users",
        ];

        check(Some(Scope::Paths), &paths);
        let hosts =
            ["NGINX/server-snippet", "NGINX/auth-tls-secret", "traefik.ingress.kubernetes.io/router.tls.options"];
        check(Some(Scope::Hosts), &hosts);
    }

    #[test]
    fn other_annotations_restrict_nothing() {
        let unrestricted = [
            "NGINX/rewrite-target",
            "NGINX/proxy-body-size",
            "NGINX/cors-allow-origin",
            "NGINX/cors-allow-methods",
            "traefik.ingress.kubernetes.io/router.entrypoints=websecure",
            "NGINX/limit-whitelist",
            "NGINX/enable-global-auth=false",
            "NGINX/configuration-snippet= ",
            "NGINX/server-snippet=gzip on;",
            "NGINX/whitelist-source-range=0.0.0.0/0, ::/0",
            "alb.ingress.kubernetes.io/scheme=internet-facing",
            "alb.ingress.kubernetes.io/ssl-policy",
            "cert-manager.io/cluster-issuer",
            "example.com/author",
            "notnginx.org/auth",
        ];

        check(None, &unrestricted);
    }
}
