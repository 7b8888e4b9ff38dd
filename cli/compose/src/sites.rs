//! Converts a service's `x-skiff` key, which Docker ignores, to an Ingress for each of its host names.

use crate::fields::{Fields, scalar};
use crate::load::Project;
use crate::names::{dns_label, is_host_name, selector};
use crate::output::{Acme, Context, Draft};
use anyhow::{Context as _, bail, ensure};
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeSet;
use std::net::IpAddr;

pub const KEY: &str = "x-skiff";
/// On an Ingress whose host `up` requests before it reports success: its service, which may be in another's pod.
pub const SITE_ANNOTATION: &str = "compose.skiff.dev/site";
/// `"true"` on an Ingress makes the servers order its certificate.
pub const ACME_ANNOTATION: &str = "ingress.skiff.dev/acme";
const HTTP_PORT: u16 = 80;
/// Source: RFC 1035, section 2.3.4.
const HOST_BYTES_MAX: usize = 253;

/// Whether an object is an Ingress from `x-skiff`.
pub fn is_site(object: &Value) -> bool {
    object["kind"] == "Ingress" && meta::annotation(object, SITE_ANNOTATION).is_some()
}

/// Whether any service of the file has `x-skiff`.
pub fn has_sites(project: &Project) -> bool {
    services(project).any(|(_, service)| !service[KEY].is_null())
}

fn services(project: &Project) -> impl Iterator<Item = (&String, &Value)> {
    project.document["services"].as_object().into_iter().flatten()
}

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    let project = context.project;
    if !project.document[KEY].is_null() && !has_sites(project) {
        context.warn(format!("the top-level {KEY} has no effect; move it into a service"));
    }

    let own = services(project).find(|(name, _)| dns_label(name) == draft.service.name);
    let Some((name, service)) = own.filter(|(_, service)| !service[KEY].is_null()) else { return Ok(()) };
    let mut site = Fields::new(draft.fields.at(KEY), service[KEY].clone())?;
    if let Some(key) = site.rest.keys().find(|key| !matches!(key.as_str(), "host" | "port" | "https")) {
        bail!("{} is unknown; the keys are host, port and https", site.at(key));
    }
    ensure!(service["network_mode"] != "none", "{}: the service has no network; remove network_mode", site.path);

    let hosts = hosts(&mut site)?;
    ensure_are_distinct(context, name, &hosts)?;
    let https = site.flag("https")?;
    let port = match site.parsed("port", "a port", |text| text.parse::<u16>().ok().filter(|port| *port > 0))? {
        Some(port) => port,
        None => default_port(context, draft, &site.at("port"))?,
    };

    let service = draft.service.name.clone();
    let backend = dns_label(&format!("{service}--site"));
    let ports = json!([{"name": "http", "port": HTTP_PORT, "targetPort": port}]);
    let spec = json!({"selector": selector(&project.name, draft.host.as_ref().unwrap_or(&service)), "ports": ports});
    draft.service.objects.push(context.object("Service", &backend, Some(&service), json!({"spec": spec})));
    draft.admit(context, json!({"protocol": "TCP", "port": port}), false);

    for host in hosts {
        let has_tls = https.unwrap_or_else(|| defaults_to_https(context, &host, &site.at("https")));
        draft.service.objects.push(ingress(context, &service, &backend, &host, has_tls));
    }
    Ok(())
}

fn hosts(site: &mut Fields) -> anyhow::Result<BTreeSet<String>> {
    let path = site.at("host");
    let texts = site.texts("host")?;
    ensure!(!texts.is_empty(), "{path} is missing; set it to a name such as shop.example.com");

    let parse = |text: &String| {
        let host = normalize(text);
        match host_problem(&host) {
            Some(advice) => bail!("{path}: {text:?} is not a host name; {advice}"),
            None => Ok(host),
        }
    };
    texts.iter().map(parse).collect()
}

fn normalize(host: &str) -> String {
    // `www.${DOMAIN}` without its variable must not become the host `www`.
    host.strip_suffix('.').filter(|name| name.contains('.')).unwrap_or(host).to_ascii_lowercase()
}

fn host_problem(host: &str) -> Option<&'static str> {
    let has_outer_dash = host.split('.').any(|label| label.starts_with('-') || label.ends_with('-'));

    Some(match host {
        _ if host.is_empty() || host.starts_with('.') || host.ends_with('.') => "is a variable unset?",
        _ if host.parse::<IpAddr>().is_ok() => "to serve at an address, use `ports`",
        _ if host.contains([':', '/']) => "leave out the scheme, the port and the path",
        _ if host.contains('*') => "list each name without a wildcard",
        _ if host.contains([',', ' ']) => "write several names as a list",
        _ if !host.is_ascii() => "write it in its xn-- form",
        _ if !is_host_name(host) || host.contains('_') || has_outer_dash || host.len() > HOST_BYTES_MAX => {
            "use letters, digits and inner dashes, with up to 63 of them between dots"
        }
        _ => return None,
    })
}

/// It covers the services that are not selected, because they would lose their Ingress.
fn ensure_are_distinct(context: &Context<'_>, name: &str, hosts: &BTreeSet<String>) -> anyhow::Result<()> {
    let settings = context.settings;
    let others = [context.project.enabled_services(&settings.profiles), settings.services.clone()].concat();

    for other in others.iter().filter(|other| *other != name) {
        let listed = &context.project.document["services"][other.as_str()][KEY]["host"];
        let texts = listed.as_array().into_iter().flatten().chain([listed]).filter_map(scalar);
        if let Some(host) = texts.map(|text| normalize(&text)).find(|host| hosts.contains(host)) {
            bail!("the services {name} and {other} both have the host {host}; give each its own");
        }
    }
    Ok(())
}

fn default_port(context: &mut Context<'_>, draft: &Draft, path: &str) -> anyhow::Result<u16> {
    let mut fields = draft.fields.clone();
    let entries = [fields.list("expose"), fields.list("ports")].concat();
    let tcp_entries = entries.iter().filter(|entry| entry["protocol"].as_str().is_none_or(|name| name == "tcp"));
    let in_file = tcp_ports(tcp_entries.filter_map(|entry| scalar(entry.get("target").unwrap_or(entry))));

    let exposed = context.image_of(draft)["ExposedPorts"].as_object().into_iter().flatten();
    let ports = if in_file.is_empty() { tcp_ports(exposed.map(|(port, _)| port.to_string())) } else { in_file };
    if ports.is_empty() {
        context.warn(format!("{path} is not set, and no exposed port is known, so requests go to port {HTTP_PORT}"));
        return Ok(HTTP_PORT);
    }

    // A guess could publish an administration port.
    let chosen = if ports.len() == 1 { ports.first() } else { ports.get(&HTTP_PORT) };
    let listed = || ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    chosen.copied().with_context(|| format!("{path} is missing; set it to the one of {} that serves HTTP", listed()))
}

/// The container's ports in entries such as `8080:80/tcp`.
fn tcp_ports(entries: impl Iterator<Item = String>) -> BTreeSet<u16> {
    entries.filter_map(|entry| entry.rsplit(':').next()?.trim_end_matches("/tcp").parse().ok()).collect()
}

fn defaults_to_https(context: &mut Context<'_>, host: &str, path: &str) -> bool {
    let reason = match &context.settings.acme {
        Acme::Configured => return true,
        Acme::Absent => return false,
        Acme::Hidden(hosts) if hosts.iter().any(|other| other == host) => return true,
        Acme::Hidden(_) => "this user may not see whether the cluster has ACME",
        Acme::Unknown => "only `up` sees whether the cluster has ACME",
    };
    context.warn(format!("{host} gets no HTTPS, because {reason}; set {path} to true or false"));
    false
}

/// It has the name of its host, so that it keeps its claim when the host passes to another service.
fn ingress(context: &Context<'_>, service: &str, backend: &str, host: &str, has_tls: bool) -> Value {
    let backend = json!({"service": {"name": backend, "port": {"number": HTTP_PORT}}});
    let rule = json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let spec = json!({"ingressClassName": "skiff", "rules": [rule]});
    let mut ingress = context.object("Ingress", host, Some(service), json!({"spec": spec}));
    meta::set_annotation(&mut ingress, SITE_ANNOTATION, service);

    if has_tls {
        ingress["spec"]["tls"] = json!([{"hosts": [host], "secretName": dns_label(&format!("{host}-tls"))}]);
    }
    if has_tls && context.settings.acme != Acme::Absent {
        meta::set_annotation(&mut ingress, ACME_ANNOTATION, "true");
    }
    ingress
}
