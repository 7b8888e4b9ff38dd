//! Converts the names of services to headless Services: their own, `container_name`, `hostname`, aliases and `links`.

use crate::names::{dns_label, hash, is_host_name, selector};
use crate::network;
use crate::output::{Context, Draft};
use anyhow::{bail, ensure};
use skiff_compose_proto::annotations::{FULL_NAME, NETWORKS, OWN_NETWORKS};
use skiff_json::{Value, json};
use skiff_types::keys::PUBLISH_UNREADY;
use skiff_types::meta;
use std::collections::BTreeMap;

/// Creates a Service for each name of each service. `drafts` have their names in the file.
pub fn convert(context: &mut Context<'_>, drafts: &mut [(String, Draft)]) -> anyhow::Result<()> {
    let mut names = names(context, drafts)?;
    // A name that a Service can have needs that Service more than one with dots does.
    names[drafts.len()..].sort_by_key(|(name, _)| full_name(name).is_some());

    // By the name as cluster DNS compares it, and by the name of the Service.
    let mut owners = BTreeMap::new();
    let mut labels = BTreeMap::new();
    for (at, (name, service)) in names.into_iter().enumerate() {
        let mut label = dns_label(&name);
        let full_name = full_name(&name);
        if let Some(owner) = labels.get(&label).filter(|_| at < drafts.len()) {
            bail!("the services {owner} and {service} both become {label}; rename one");
        }

        let key = full_name.clone().unwrap_or_else(|| label.clone());
        if let Some(owner) = owners.get(&key).or(labels.get(&key)) {
            if *owner != service {
                context.warn(format!("services.{service}: the name {name} resolves only to {owner}"));
            }
            continue;
        }
        if labels.contains_key(&label) {
            label = dns_label(&format!("{label}-{}", &hash(&key)[..4]));
        }

        let Some((_, draft)) = drafts.iter_mut().find(|(name, _)| *name == service) else { continue };
        let object = name_service(context, draft, &label, full_name.as_deref())?;
        draft.service.objects.push(object);
        owners.insert(key, service.clone());
        labels.insert(label, service);
    }

    for (service, draft) in drafts {
        let is_own = |name: &String| owners.get(&full_name(name).unwrap_or_else(|| dns_label(name))) == Some(&*service);
        draft.hosts.aliases.retain(is_own);
    }
    Ok(())
}

/// Each name with the service that it stands for. The services' own names are first, so they win over aliases.
fn names(context: &Context<'_>, drafts: &mut [(String, Draft)]) -> anyhow::Result<Vec<(String, String)>> {
    let mut names: Vec<_> = drafts.iter().map(|(name, _)| (name.clone(), name.clone())).collect();

    for (service, draft) in drafts {
        let mut copy = draft.fields.clone();
        let is_scaled = context.settings.scale.get(&draft.service.name).is_some_and(|count| *count > 1);
        ensure!(
            !is_scaled || !copy.rest.contains_key("container_name"),
            "{} allows one container; remove it to scale",
            copy.at("container_name")
        );

        let mut aliases = Vec::from_iter(draft.fields.text("container_name")?);
        for (_, mut network) in copy.named("networks")? {
            aliases.extend(network.texts("aliases")?);
        }
        draft.hosts.aliases = [&*service].into_iter().chain(&aliases).map(|name| name.to_lowercase()).collect();

        aliases.extend(copy.text("hostname")?);
        names.extend(aliases.into_iter().map(|alias| (alias, service.clone())));

        let links = draft.fields.texts("links")?;
        names.extend(links.iter().filter_map(|link| link.split_once(':')).map(|(to, alias)| (alias.into(), to.into())));
    }
    Ok(names)
}

/// The name in lower case, unless cluster DNS finds it by its label.
fn full_name(name: &str) -> Option<String> {
    let lower_case = name.trim_end_matches('.').to_lowercase();
    (dns_label(name) != lower_case.replace('_', "-")).then_some(lower_case)
}

fn name_service(
    context: &mut Context<'_>,
    draft: &Draft,
    label: &str,
    full_name: Option<&str>,
) -> anyhow::Result<Value> {
    let (shared, own) = network::joinable_names(context, draft)?;
    let pod_name = draft.host.as_ref().unwrap_or(&draft.service.name);

    // Without a cluster IP, every port is reachable, declared or not.
    let spec = json!({"clusterIP": "None", "selector": selector(&context.project.name, pod_name)});
    let mut object = context.object("Service", label, Some(pod_name), json!({"spec": spec}));
    object["metadata"]["annotations"] =
        json!({PUBLISH_UNREADY: "true", NETWORKS: shared.join(","), OWN_NETWORKS: own.join(",")});

    let path = &draft.fields.path;
    match full_name {
        Some(name) if is_host_name(name) => {
            meta::set_annotation(&mut object, FULL_NAME, name);
            if let Some(network) = shared.first() {
                context.warn(format!("{path}: other projects that join {network} resolve {name} only as {label}"));
            }
        }
        Some(name) => context.warn(format!("{path}: the name {name} does not resolve in the cluster; use {label}")),
        None => {}
    }
    Ok(object)
}
