//! Finds an Ingress's snippets and Traefik middlewares that cannot restrict access, and are therefore ignored.
//!
//! A Middleware object is evaluated by its spec. A cluster without Traefik usually has no such objects, and those of
//! Traefik's file provider are never visible, so a reference without an object is evaluated by its name.

use k8s_openapi::api::networking::v1::Ingress;
use skiff_json::Value;
use skiff_routing::annotations::Settings;
use skiff_routing::restrictions::{TRAEFIK_MIDDLEWARES, is_harmless_request_header, is_harmless_snippet};
use skiff_types::meta::{list_at, map_at, str_at};
use skiff_view::View;

/// The most middlewares that are evaluated for one Ingress. It ends cycles of chains.
const LOOKUPS_MAX: usize = 64;

/// Names, without punctuation, that state a harmless purpose.
const HARMLESS_NAMES: &str = "compress compression gzip gzipcompress gzipcompression brotli zstd buffering retry \
    ratelimit cors corsheaders hsts securityheaders secureheaders stripprefix redirectscheme redirecthttps \
    redirecttohttps httpsredirect httptohttps sslredirect";
/// Words of a name that add nothing to its purpose.
const FILLERS: [&str; 8] = ["default", "kube", "system", "traefik", "middleware", "mw", "global", "test"];

/// The keys of the snippet and middleware annotations that are safe to ignore.
pub fn annotations<'i>(view: &View, namespace: &str, ingress: &'i Ingress) -> Vec<&'i str> {
    let is_harmless = |key: &str, value: &str| {
        if key != TRAEFIK_MIDDLEWARES {
            return is_harmless_snippet(key, value);
        }

        let mut lookup = Lookup { view, namespace, left: LOOKUPS_MAX };
        value.split(',').map(str::trim).filter(|name| !name.is_empty()).all(|name| lookup.is_harmless(name))
    };

    let annotations = ingress.metadata.annotations.iter().flatten().filter(|(_, value)| !value.trim().is_empty());
    annotations.filter(|(key, value)| is_harmless(key, value)).map(|(key, _)| key.as_str()).collect()
}

/// The settings of an Ingress, in which its harmless annotations count as ignored.
pub fn settings(view: &View, namespace: &str, ingress: &Ingress) -> Settings {
    let harmless = annotations(view, namespace, ingress);
    let annotations = ingress.metadata.annotations.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    let mut settings = Settings::new(namespace, annotations.filter(|(key, _)| !harmless.contains(key)));

    let message = |key| {
        format!("annotation {key} is ignored: Skiff does not implement it, and found no access restriction in it")
    };
    settings.ignored.extend(harmless.into_iter().map(message));
    settings
}

struct Lookup<'a> {
    view: &'a View,
    /// The namespace of the Ingress.
    namespace: &'a str,
    left: usize,
}

impl Lookup<'_> {
    /// `reference` is `NAMESPACE-NAME@kubernetescrd`, or `NAME@PROVIDER`.
    fn is_harmless(&mut self, reference: &str) -> bool {
        let Some(left) = self.left.checked_sub(1) else { return false };
        self.left = left;

        let (name, provider) = reference.split_once('@').unwrap_or((reference, ""));
        let name_in = |namespace: &str| name.strip_prefix(namespace)?.strip_prefix('-');
        let local_name = name_in(self.namespace);

        // `a-b-c` is ambiguous, and the namespace `a` must not decide for an Ingress of `a-b`.
        let view = self.view;
        let objects: Vec<_> = (view.middlewares.iter().chain(view.legacy_middlewares.iter()))
            .filter(|(key, _)| provider == "kubernetescrd" && name_in(&key.namespace) == Some(key.name.as_str()))
            .filter(|(key, _)| local_name.is_none() || key.namespace == self.namespace)
            .collect();
        if objects.is_empty() {
            return is_harmless_name(local_name.unwrap_or(name));
        }

        objects.into_iter().all(|(key, object)| {
            let spec = map_at(&object.json, &["spec"]).filter(|spec| !spec.is_empty());
            spec.is_some_and(|spec| {
                spec.iter().all(|(kind, options)| self.is_harmless_type(&key.namespace, kind.as_str(), options))
            })
        })
    }

    /// Other types authenticate or filter, or can confine clients to some paths, as `addPrefix` does.
    fn is_harmless_type(&mut self, namespace: &str, kind: &str, options: &Value) -> bool {
        match kind {
            "compress" | "buffering" | "retry" | "circuitBreaker" | "rateLimit" | "inFlightReq" | "contentType"
            | "errors" | "grpcWeb" | "redirectScheme" | "stripPrefix" | "stripPrefixRegex" => true,
            "headers" => {
                let mut set = map_at(options, &["customRequestHeaders"]).into_iter().flatten();
                list_at(options, &["allowedHosts"]).is_empty()
                    && set.all(|(name, _)| is_harmless_request_header(name.as_str()))
            }
            "chain" => list_at(options, &["middlewares"]).iter().all(|link| {
                let name = str_at(link, &["name"]);
                if name.contains('@') {
                    return self.is_harmless(name);
                }

                let namespace = link["namespace"].as_str().unwrap_or(namespace);
                self.is_harmless(&format!("{namespace}-{name}@kubernetescrd"))
            }),
            _ => false,
        }
    }
}

fn is_harmless_name(name: &str) -> bool {
    let purpose: String = name.to_ascii_lowercase().split(['-', '_']).filter(|word| !FILLERS.contains(word)).collect();
    HARMLESS_NAMES.split_whitespace().any(|harmless| harmless == purpose)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_view::{Key, Resource};

    #[test]
    fn a_middleware_is_evaluated_by_its_spec_or_else_by_its_name() {
        let mut view = View::default();
        for (namespace, name, spec) in [
            ("a-b", "small", json!({"compress": {}})),
            ("a-b", "gzip", json!({"basicAuth": {}})),
            ("a-b", "frames", json!({"headers": {"frameDeny": true}})),
            ("a-b", "user", json!({"headers": {"customRequestHeaders": {"X-User": ""}}})),
            ("a-b", "open", json!({"chain": {"middlewares": [{"name": "small"}, {"name": "frames"}]}})),
            ("a-b", "closed", json!({"chain": {"middlewares": [{"name": "small"}, {"name": "gzip"}]}})),
            ("a-b", "cycle", json!({"chain": {"middlewares": [{"name": "cycle"}]}})),
            ("a", "b-login", json!({"compress": {}})),
            ("shared", "small", json!({"compress": {}})),
        ] {
            let object = json!({"metadata": {"uid": format!("{namespace}/{name}")}, "spec": spec}).to_string();
            let resource = Resource::new("traefik.io", "v1alpha1", "middlewares");
            view.apply(&resource, &Key::new(namespace, name), Some(object.as_bytes())).unwrap();
        }

        let is_served = |references: &str| {
            let mut ingress = Ingress::default();
            let value = references.replace("@crd", "@kubernetescrd");
            ingress.metadata.annotations = Some([(TRAEFIK_MIDDLEWARES.to_owned(), value)].into());
            settings(&view, "a-b", &ingress).denial.is_none()
        };
        for served in ["a-b-small@crd, shared-small@crd", "a-b-open@crd", "a-b-compress@crd", "gzip@file"] {
            assert!(is_served(served), "{served}");
        }
        for denied in ["gzip", "user", "closed", "cycle", "login", "auth-compress"] {
            assert!(!is_served(&format!("a-b-small@crd,a-b-{denied}@crd")), "{denied}");
        }
    }
}
