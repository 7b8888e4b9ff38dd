//! Converts service names to headless Services, and networks to NetworkPolicies.

use crate::fields::{Fields, scalar};
use crate::names::{dns_label, selector};
use crate::output::{Context, Draft, push};
use crate::unsupported;
use anyhow::bail;
use skiff_json::{Value, json};
use skiff_types::keys::PUBLISH_UNREADY;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Followed by a network's name, on the pods that are attached to it.
const NETWORK_LABEL: &str = "network.compose.skiff.dev/";

/// Creates a Service for each name of each service. `drafts` have their names in the file.
pub fn name_services(context: &mut Context<'_>, drafts: &mut [(String, Draft)]) -> anyhow::Result<()> {
    // A service's own name wins over another's alias.
    let mut names: Vec<_> = drafts.iter().map(|(name, _)| (name.clone(), name.clone())).collect();
    for (service, draft) in drafts.iter_mut() {
        let mut copy = draft.fields.clone();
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
        let (label, is_own) = (dns_label(&name), at < drafts.len());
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
                let Some((_, draft)) = drafts.iter_mut().find(|(own, _)| *own == service) else { continue };
                let own = &draft.service.name;
                // Without a cluster IP, every port is reachable, declared or not.
                let spec = json!({"clusterIP": "None", "selector": selector(&context.project.name, own)});
                let mut object = context.object("Service", &label, Some(own), json!({"spec": spec}));
                object["metadata"]["annotations"] = json!({PUBLISH_UNREADY: "true"});
                draft.service.objects.push(object);
                owners.insert(label, service);
            }
        }
    }
    Ok(())
}

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    resolver(context, draft)?;
    let hostname = draft.fields.text("hostname")?.map(|name| dns_label(name.split('.').next().unwrap_or_default()));
    let mut networks = draft.fields.named("networks")?;
    let is_isolated = match draft.fields.text("network_mode")?.as_deref() {
        Some("host") => {
            draft.pod["hostNetwork"] = true.into();
            draft.pod["dnsPolicy"] = "ClusterFirstWithHostNet".into();
            return Ok(());
        }
        Some("none") => true,
        None | Some("bridge" | "default") => false,
        Some(other) => bail!(
            "{}: {other:?} is not supported; put both containers into one pod in the output of `skiff compose convert`",
            draft.fields.at("network_mode")
        ),
    };
    // Some databases name their data after the host.
    draft.pod["hostname"] = hostname.unwrap_or_else(|| draft.service.name.clone()).into();
    if networks.is_empty() && !is_isolated {
        networks.push(("default".into(), Fields::default()));
    }
    let (mut peers, mut is_internal) = (Vec::new(), true);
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
    let external = network.take("external").filter(|external| *external != false && *external != "false");
    let own_name = network.text("name")?.or_else(|| scalar(external.as_ref()?.get("name")?));
    // Projects share a network by giving it the same name.
    let is_shared = own_name.is_some() || external.is_some();
    let label = format!("{NETWORK_LABEL}{}", dns_label(own_name.as_deref().unwrap_or(name)));
    let value = if is_shared { "" } else { &context.project.name };
    draft.metadata["labels"][&label] = value.into();
    let mut peer = json!({"podSelector": {"matchLabels": {label: value}}});
    if is_shared {
        peer["namespaceSelector"] = json!({});
    }
    if external.is_some() {
        context.warn(format!("{}: services of other projects resolve as SERVICE.PROJECT", network.path));
    }
    if let Some(driver) = network.text("driver")?.filter(|driver| driver != "bridge" && driver != "overlay") {
        context.warn(format!("{}: {driver:?} is not supported, so the pod network is used", network.at("driver")));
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
            let each = |name: &String| Ok(hosts.texts(name)?.iter().map(|ip| format!("{name}={ip}")).collect());
            names.iter().map(each).collect::<anyhow::Result<Vec<Vec<_>>>>()?.concat()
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
