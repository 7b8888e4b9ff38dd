//! Finds the parts of an Ingress that cannot be served as written: its class, annotations, backends and TLS settings.

use super::{claims, condition, harmless};
use k8s_openapi::api::core::v1::ServicePort;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend};
use skiff_objects::ingress::{CLASS, CONTROLLER, DEFAULT, READY, class_of, secrets};
use skiff_routing::Report;
use skiff_routing::annotations::Settings;
use skiff_view::{Key, View};
use std::collections::BTreeSet;

/// Maximum events per reason for one Ingress.
pub const EVENTS_MAX: usize = 10;
/// Each ignored annotation has its own event, and charts set many.
const IGNORED_MAX: usize = 32;

/// The reason and the message of an event.
pub type Problem = (&'static str, String);

/// A problem if the Ingress has no IngressClass, unless some controller has given it an address.
pub fn missing_class(view: &View, ingress: &Ingress) -> Option<Problem> {
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let mut annotations = view.ingress_classes.values().flat_map(|class| &class.metadata.annotations);

    let message = match class_of(ingress) {
        _ if balancer.is_some_and(|addresses| !addresses.is_empty()) => return None,
        name if view.disabled.ingress => {
            let class = name.and_then(|name| view.ingress_classes.get(&Key::new("", name)));
            let controller = class.and_then(|class| class.spec.as_ref()?.controller.as_deref());
            let is_ours = controller.map_or(name == Some(CLASS), |controller| controller == CONTROLLER);
            let message = "the servers have --disable ingress; set ingressClassName to another controller's class";
            return is_ours.then(|| ("ControllerDisabled", message.into()));
        }
        Some(name) if view.ingress_classes.get(&Key::new("", name)).is_some() => return None,
        None if annotations.any(|annotations| annotations.get(DEFAULT).is_some_and(|value| value == "true")) => {
            return None;
        }
        Some(name) => format!("IngressClass {:?} does not exist", name.chars().take(253).collect::<String>()),
        None => "the Ingress has no class and no IngressClass is the default".into(),
    };

    let advice = format!(
        "to have Skiff serve it, set ingressClassName to {CLASS}, or create the IngressClass with spec.controller {CONTROLLER}"
    );
    Some(("ClassNotFound", format!("{message}; {advice}")))
}

/// The problems of an Ingress that the nodes serve.
pub fn of_served(view: &View, key: &Key, ingress: &Ingress) -> Vec<Problem> {
    let settings = harmless::settings(view, &key.namespace, ingress);
    let reports = view.nodes.values().filter_map(|node| condition(node, READY)?.message.as_deref());
    let reports: Vec<_> = reports.collect::<BTreeSet<_>>().into_iter().map(Report::read).collect();

    let mut problems: Vec<Problem> =
        settings.ignored.iter().take(IGNORED_MAX).map(|message| ("AnnotationIgnored", message.clone())).collect();
    let mut add = |reason, messages: Vec<String>| {
        problems.extend(
            messages.into_iter().collect::<BTreeSet<_>>().into_iter().take(EVENTS_MAX).map(|message| (reason, message)),
        );
    };

    add("RestrictionNotEnforced", settings.denial.iter().map(|denial| denial.message.clone()).collect());
    let path_problem = |(_, path): (_, &HTTPIngressPath)| settings.path_problem(path.path.as_deref()?, &path.path_type);
    add("PathNotServed", paths(ingress).filter_map(path_problem).collect());
    add(
        "BackendNotServed",
        backends(ingress).filter_map(|ingress_backend| backend(view, &key.namespace, ingress_backend)).collect(),
    );
    add("CanaryNotServed", canary(view, key, ingress, &settings));
    add("TLSNotServed", tls(key, ingress, &reports));

    let is_missing = |name: &str| view.secrets.get(&Key::new(&key.namespace, name)).is_none();
    let missing = |name| format!("Secret {name:?} with a certificate not found: its hosts are not served over https");
    add("SecretMissing", secrets(ingress).filter(|name| is_missing(name)).map(missing).collect());

    let access = &settings.behavior.access;
    if let Some(name) = access.basic.as_ref().map(|basic| &basic.secret) {
        if is_missing(name) {
            add("SecretMissing", vec![format!("Secret {name:?} with the passwords not found: requests get 503")]);
        } else if reports.iter().any(|report| report.passwords.contains(&format!("{}/{name}", key.namespace))) {
            let advice = "put the output of htpasswd (MD5, SHA or bcrypt up to cost 14) in its key auth";
            add("PasswordsUnusable", vec![format!("Secret {name:?} has no users, or an unsupported hash; {advice}")]);
        }
    }

    if let Some((namespace, name)) = access.external.as_ref().and_then(|external| external.url.service())
        && view.services.get(&Key::new(namespace, name)).is_none()
    {
        add("BackendNotServed", vec![format!("Service {namespace}/{name} of auth-url not found: requests get 500")]);
    }

    problems
}

fn paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
    ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten()).flat_map(|rule| {
        rule.http.iter().flat_map(|http| &http.paths).map(|path| (rule.host.as_deref().unwrap_or_default(), path))
    })
}

pub fn backends(ingress: &Ingress) -> impl Iterator<Item = &IngressBackend> {
    paths(ingress).map(|(_, path)| &path.backend).chain(ingress.spec.iter().flat_map(|spec| &spec.default_backend))
}

fn backend(view: &View, namespace: &str, backend: &IngressBackend) -> Option<String> {
    let Some(service_backend) = &backend.service else {
        return Some("a backend is a resource, which Skiff cannot serve; name a Service instead".into());
    };
    let name = &service_backend.name;
    let port = service_backend.port.clone().unwrap_or_default();

    let is_requested_port = |service_port: &ServicePort| {
        service_port.protocol.as_deref().unwrap_or("TCP") == "TCP"
            && port.number.map_or(service_port.name == port.name, |number| number == service_port.port)
    };

    let problem = match view.services.get(&Key::new(namespace, name)).and_then(|service| service.spec.as_ref()) {
        None => "does not exist".into(),
        Some(spec) if spec.type_.as_deref() == Some("ExternalName") => {
            "has the type ExternalName; use a Service without a selector, and an EndpointSlice".into()
        }
        Some(spec) if spec.ports.iter().flatten().any(is_requested_port) => return None,
        Some(_) => format!(
            "has no TCP port {}",
            port.number.map(|number| number.to_string()).or(port.name).unwrap_or_default()
        ),
    };
    Some(format!("requests for Service {name:?} get 503, because it {problem}"))
}

fn canary(view: &View, key: &Key, ingress: &Ingress, settings: &Settings) -> Vec<String> {
    fn routes(ingress: &Ingress) -> impl Iterator<Item = Option<(&str, &str)>> {
        let default = ingress.spec.iter().flat_map(|spec| &spec.default_backend).map(|_| None);
        paths(ingress).map(|(host, path)| Some((host, path.path.as_deref().unwrap_or("/")))).chain(default)
    }

    if settings.canary.is_none() {
        return Vec::new();
    }

    let siblings = view.served_ingresses().filter(|(other, _)| other.namespace == key.namespace);
    let accepting = siblings
        .filter(|(_, main)| Settings::of(&key.namespace, main.metadata.annotations.as_ref()).accepts_canary(settings));
    let served: BTreeSet<_> = accepting.flat_map(|(_, main)| routes(main)).collect();

    let message = |route: Option<(&str, &str)>| {
        let route = route.map_or("the default backend".into(), |(host, path)| format!("{:?}", format!("{host}{path}")));
        format!(
            "the canary for {route} gets no requests: it needs an Ingress in this namespace with the same host, path and access annotations"
        )
    };
    routes(ingress).filter(|route| !served.contains(route)).map(message).collect()
}

fn tls(key: &Key, ingress: &Ingress, reports: &[Report]) -> Vec<String> {
    let hosts = claims::hosts(ingress);
    let mut messages = Vec::new();
    let domains: BTreeSet<_> = hosts.iter().filter_map(|host| Some(&host[host.find('.')?..])).collect();

    for entry in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
        match entry.secret_name.as_deref().filter(|name| !name.is_empty()) {
            None => messages.push(
                "a tls entry has no secretName and Skiff has no default certificate, so https fails unless another Ingress of this namespace has one for the host; name a Secret, or remove the entry".into(),
            ),
            Some(name) if reports.iter().any(|report| report.unusable.contains(&format!("{}/{name}", key.namespace))) => {
                messages.push(format!(
                    "Secret {name:?} has no usable certificate, so https fails: tls.crt and tls.key must be matching PEM, with an RSA (2048 to 4096 bits), P-256, P-384 or Ed25519 key"
                ));
            }
            Some(_) => {}
        }

        let is_used =
            |name: &str| hosts.contains(name) || name.strip_prefix('*').is_some_and(|domain| domains.contains(domain));
        let unused = entry.hosts.iter().flatten().filter(|name| !is_used(name));
        messages.extend(
            unused.map(|name| format!("tls host {name:?} is not served over https; add a rule with that host")),
        );
    }
    messages
}
