//! Converts service names to headless Services, and networks to NetworkPolicies.

use crate::fields::{Fields, scalar};
use crate::names::{dns_label, selector};
use crate::output::{Context, Draft, push};
use crate::unsupported;
use anyhow::{bail, ensure};
use skiff_json::{Value, json};
use skiff_types::compose::{DOCKER_NETWORK, NETWORKS};
use skiff_types::keys::PUBLISH_UNREADY;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Followed by a network's name, on the pods that are attached to it.
const NETWORK_LABEL: &str = "network.compose.skiff.dev/";
/// The driver option with the default address of published ports.
const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

/// Creates a Service for each name of each service. `drafts` have their names in the file.
pub fn name_services(context: &mut Context<'_>, drafts: &mut [(String, Draft)]) -> anyhow::Result<()> {
    // A service's own name wins over another's alias.
    let mut names: Vec<_> = drafts.iter().map(|(name, _)| (name.clone(), name.clone())).collect();
    for (service, draft) in drafts.iter_mut() {
        let mut copy = draft.fields.clone();
        let is_scaled = context.settings.scale.get(&draft.service.name).is_some_and(|count| *count > 1);
        ensure!(
            !is_scaled || !copy.rest.contains_key("container_name"),
            "{} allows one container; remove it to scale",
            copy.at("container_name")
        );

        let mut aliases =
            Vec::from_iter(draft.fields.text("container_name")?.into_iter().chain(copy.text("hostname")?));
        for (_, mut network) in copy.named("networks")? {
            aliases.extend(network.texts("aliases")?);
        }
        names.extend(aliases.into_iter().map(|alias| (alias, service.clone())));
        let links = draft.fields.texts("links")?;
        names.extend(links.iter().filter_map(|link| link.split_once(':')).map(|(to, alias)| (alias.into(), to.into())));
    }

    let mut owners = BTreeMap::new();
    for (at, (name, service)) in names.into_iter().enumerate() {
        let label = dns_label(&name);
        let is_own = at < drafts.len();
        if label != name.to_lowercase().replace('_', "-") {
            context.warn(format!("services.{service}: the name {name} does not resolve in the cluster; use {label}"));
        }

        match owners.get(&label) {
            Some(owner) if is_own => bail!("the services {owner} and {service} both become {label}; rename one"),
            Some(owner) if *owner != service => {
                context.warn(format!("services.{service}: the name {name} resolves only to {owner}"))
            }
            Some(_) => {}
            None => {
                let Some((_, draft)) = drafts.iter_mut().find(|(name, _)| *name == service) else { continue };
                let networks = shared_networks(context, draft)?;
                let host_name = draft.host.as_ref().unwrap_or(&draft.service.name);
                // Without a cluster IP, every port is reachable, declared or not.
                let spec = json!({"clusterIP": "None", "selector": selector(&context.project.name, host_name)});
                let mut object = context.object("Service", &label, Some(host_name), json!({"spec": spec}));
                object["metadata"]["annotations"] = json!({PUBLISH_UNREADY: "true", NETWORKS: networks.join(",")});
                draft.service.objects.push(object);
                owners.insert(label, service);
            }
        }
    }
    Ok(())
}

/// The names of the service's networks that other projects can join.
fn shared_networks(context: &Context<'_>, draft: &Draft) -> anyhow::Result<Vec<String>> {
    let mut keys: Vec<_> = draft.fields.clone().entries("networks")?.keys().cloned().collect();
    if keys.is_empty() && !draft.fields.rest.contains_key("network_mode") {
        keys.push("default".into());
    }

    let mut names = Vec::new();
    for key in keys {
        let mut network = context.definitions["networks"].get(&key).cloned().unwrap_or_default();
        names.extend(shared_name(&mut network, &key)?);
    }
    Ok(names)
}

/// Projects share a network by giving it the same name.
fn shared_name(network: &mut Fields, key: &str) -> anyhow::Result<Option<String>> {
    let external = network.take("external").filter(|external| *external != false && *external != "false");
    let own_name = network.text("name")?.or_else(|| scalar(external.as_ref()?.get("name")?));
    Ok(own_name.as_deref().or(external.map(|_| key)).map(dns_label))
}

/// Adds the rules for published ports and Ingresses to the pod's NetworkPolicy.
pub fn open_ports(draft: &mut Draft) {
    if let Some(policy) = draft.service.objects.iter_mut().find(|object| object["kind"] == "NetworkPolicy") {
        for rule in draft.admitted.drain(..) {
            push(&mut policy["spec"]["ingress"], rule);
        }
    }
}

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    if let Some(host) = &draft.host {
        for key in ["ports", "networks", "hostname", "extra_hosts", "dns_search", "dns_opt"] {
            ensure!(
                draft.fields.list(key).is_empty(),
                "{}: move it to {host}, whose network it uses",
                draft.fields.at(key)
            );
        }
        draft.fields.take("network_mode");
        return Ok(());
    }

    resolver(context, draft)?;
    let hostname = draft.fields.text("hostname")?.map(|name| dns_label(name.split('.').next().unwrap_or_default()));
    let mut networks = draft.fields.named("networks")?;

    let is_isolated = match draft.fields.text("network_mode")?.as_deref() {
        Some("host") => {
            draft.is_exclusive = true;
            draft.pod["hostNetwork"] = true.into();
            draft.pod["dnsPolicy"] = "ClusterFirstWithHostNet".into();
            return Ok(());
        }
        Some("none") => true,
        None | Some("bridge" | "default") => false,
        Some(other) => bail!(
            "{}: {other:?} is not host, none, bridge or service:NAME; list a network under `networks`",
            draft.fields.at("network_mode")
        ),
    };

    draft.annotate(DOCKER_NETWORK, "true");
    // Some databases name their data after the host.
    draft.pod["hostname"] = hostname.unwrap_or_else(|| draft.service.name.clone()).into();
    if networks.is_empty() && !is_isolated {
        networks.push(("default".into(), Fields::default()));
    }

    let mut peers = Vec::new();
    let mut is_internal = true;
    for (name, mut settings) in networks {
        settings.take("aliases");
        let (peer, is_closed) = attach(context, draft, &name)?;
        peers.push(peer);
        is_internal &= is_closed;
        unsupported::report(context, settings)?;
    }

    let name = &draft.service.name;
    let mut spec =
        json!({"podSelector": {"matchLabels": selector(&context.project.name, name)}, "policyTypes": ["Ingress"]});
    if is_internal {
        push(&mut spec["policyTypes"], "Egress".into());
    }
    if !peers.is_empty() {
        spec["ingress"] = json!([{"from": peers}]);
    }
    if !peers.is_empty() && is_internal {
        spec["egress"] = json!([{"to": peers}]);
    }
    draft.service.objects.push(context.object("NetworkPolicy", name, Some(name), json!({"spec": spec})));
    Ok(())
}

/// Labels the pod as a member of a network. Returns the peer that selects its members, and whether it is internal.
fn attach(context: &mut Context<'_>, draft: &mut Draft, name: &str) -> anyhow::Result<(Value, bool)> {
    let definition = context.definition("networks", name, &draft.fields.at("networks"));
    let mut network = if name == "default" { definition.unwrap_or_default() } else { definition? };
    let shared = shared_name(&mut network, name)?;
    let is_shared = shared.is_some();
    if shared.as_ref().is_some_and(|shared| shared.ends_with("-default")) {
        context.warn(format!(
            "{}: another project is on this network only if its file gives it the same `name`",
            network.path
        ));
    }

    let label = format!("{NETWORK_LABEL}{}", shared.unwrap_or_else(|| dns_label(name)));
    let value = if is_shared { "" } else { &context.project.name };
    draft.metadata["labels"][&label] = value.into();
    let mut peer = json!({"podSelector": {"matchLabels": {label: value}}});
    if is_shared {
        peer["namespaceSelector"] = json!({});
    }

    if let Some(driver) = network.text("driver")?.filter(|driver| driver != "bridge" && driver != "overlay") {
        context.warn(format!("{}: {driver:?} is not supported, so the pod network is used", network.at("driver")));
    }

    let mut options = network.mapping("driver_opts")?;
    let host_ip = options.parsed(HOST_BINDING, "an IP address", |text| text.parse::<IpAddr>().ok())?;
    draft.host_ip = draft.host_ip.or(host_ip);
    for key in options.rest.keys() {
        context.warn(format!("{} is not supported and has no effect", options.at(key)));
    }

    let is_internal = network.is_set("internal")?;
    unsupported::report(context, network)?;
    Ok((peer, is_internal))
}

fn resolver(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    let hosts = match draft.fields.rest.get("extra_hosts") {
        Some(Value::Object(_)) => {
            let mut hosts = draft.fields.mapping("extra_hosts")?;
            let names: Vec<_> = hosts.rest.keys().cloned().collect();
            let entries_of = |name: &String| Ok(hosts.texts(name)?.iter().map(|ip| format!("{name}={ip}")).collect());
            names.iter().map(entries_of).collect::<anyhow::Result<Vec<Vec<_>>>>()?.concat()
        }
        _ => draft.fields.texts("extra_hosts")?,
    };

    for host in hosts {
        let (name, ip) = host.split_once(['=', ':']).unwrap_or((&host, ""));
        match ip.trim().trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => push(&mut draft.pod["hostAliases"], json!({"ip": ip, "hostnames": [name.to_lowercase()]})),
            Err(_) => {
                context.warn(format!("{}: {host:?} has no effect; give an IP address", draft.fields.at("extra_hosts")))
            }
        }
    }

    for domain in draft.fields.texts("dns_search")? {
        push(&mut draft.pod["dnsConfig"]["searches"], domain.into());
    }
    for option in draft.fields.texts("dns_opt")? {
        let pair = option.split_once(':').map(|(name, value)| json!({"name": name, "value": value}));
        push(&mut draft.pod["dnsConfig"]["options"], pair.unwrap_or_else(|| json!({"name": option})));
    }
    Ok(())
}
