//! Finds out before a deployment whether its new host names would receive their requests.

use super::urls::{host, ingress_ports, node_ports, served_ingresses};
use crate::commands::compose::objects::{Objects, describe, if_permitted, kind, service};
use crate::commands::compose::survey::Survey;
use skiff_base::escape::Escape as _;
use skiff_compose::{Acme, Conversion, PROJECT_LABEL, Project, has_sites, is_site};
use skiff_json::Value;
use skiff_types::meta;

const ACME_SETTINGS: &str = "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3Dskiff-acme";
const SHARE_WITH: &str = "ingress.skiff.dev/share-hosts-with";

/// A project without sites costs no request.
pub async fn acme(objects: &Objects, project: &Project, live: &[Value]) -> anyhow::Result<Acme> {
    if !has_sites(project) {
        return Ok(Acme::Unknown);
    }

    Ok(match if_permitted(objects.items("ConfigMap", ACME_SETTINGS).await)? {
        Some(settings) if settings.is_empty() => Acme::Absent,
        Some(_) => Acme::Configured,
        None => {
            let secure = live.iter().filter(|object| is_site(object) && !object["spec"]["tls"][0].is_null());
            Acme::Hidden(secure.map(|ingress| host(ingress).to_owned()).collect())
        }
    })
}

/// Describes each new host whose requests would go elsewhere. A router of Traefik only gets a warning.
///
/// It sees the Ingresses that the user may list. The servers' verdict after the deployment covers the rest.
pub async fn conflicts(objects: &Objects, survey: &Survey, conversion: &Conversion) -> anyhow::Result<Vec<String>> {
    let is_new = |object: &&Value| kind(object) == "Ingress" && survey.find(object).is_none();
    let wanted: Vec<_> = conversion.objects().filter(is_new).filter(|ingress| !host(ingress).is_empty()).collect();
    if wanted.is_empty() {
        return Ok(Vec::new());
    }

    let mut others = served_ingresses(objects).await?;
    if others.is_empty() {
        others = if_permitted(objects.items("Ingress", &objects.collection("Ingress")).await)?.unwrap_or_default();
    }
    others.retain(|other| !objects.owns(other) && !meta::is_being_deleted(other));

    let mut problems = Vec::new();
    for ingress in &wanted {
        let Some(rival) = others.iter().find(|other| takes(other, ingress, &objects.api.namespace)) else { continue };
        let problem = format!(
            "{} cannot have the host {}, which is taken by {}; choose another host, or remove it there",
            service(ingress),
            host(ingress),
            holder(rival)
        );

        if is_site(ingress) {
            problems.push(problem);
        } else {
            eprintln!("warning: {}", problem.one_line());
        }
    }

    if let Some(site) = wanted.iter().find(|ingress| is_site(ingress)) {
        problems.extend(taken_ports(objects, conversion, host(site)).await?);
    }
    Ok(problems)
}

fn holder(object: &Value) -> String {
    let project = meta::label(object, PROJECT_LABEL).map(|name| format!(" of the project {name}")).unwrap_or_default();
    format!("{}{project} in the namespace {}", describe(object), meta::namespace(object))
}

/// Whether an existing Ingress keeps the requests from a new one in `namespace`.
fn takes(other: &Value, wanted: &Value, namespace: &str) -> bool {
    let mut guests = meta::annotation(other, SHARE_WITH).unwrap_or_default().split(',').map(str::trim);
    let is_shared = meta::namespace(other) == namespace || guests.any(|guest| guest == "*" || guest == namespace);

    let name = host(wanted);
    let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    let path = &wanted["spec"]["rules"][0]["http"]["paths"][0]["path"];

    meta::list_at(other, &["spec", "rules"]).iter().any(|rule| {
        let claimed = meta::str_at(rule, &["host"]);
        let mut paths = meta::list_at(rule, &["http", "paths"]).iter();
        if is_shared {
            claimed == name && paths.any(|entry| *path == entry["path"].as_str().unwrap_or("/"))
        } else {
            claimed == name || wildcard.as_deref() == Some(claimed)
        }
    })
}

/// Describes each published port that keeps the proxy from receiving requests.
async fn taken_ports(objects: &Objects, conversion: &Conversion, host: &str) -> anyhow::Result<Vec<String>> {
    let (ports, services) = tokio::try_join!(ingress_ports(objects), objects.in_cluster("Service", ""))?;
    let taken_port = |object: &Value| node_ports(object).0.into_iter().find(|port| ports.contains(port));

    let own = conversion.objects().filter_map(|object| {
        let port = taken_port(object)?;
        Some(format!("{} publishes port {port}, which the host {host} needs; remove it from `ports`", service(object)))
    });
    let foreign = services.iter().filter(|other| !objects.owns(other) && node_ports(other).1).filter_map(|other| {
        Some(format!(
            "the host {host} needs port {}, which is taken by {}; publish another port there, or give that service a \
             host name too",
            taken_port(other)?,
            holder(other)
        ))
    });
    Ok(own.chain(foreign).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn ingress(namespace: &str, host: &str, path: &str, guests: &str) -> Value {
        let metadata = json!({"namespace": namespace, "annotations": {SHARE_WITH: guests}});
        json!({"metadata": metadata, "spec": {"rules": [{"host": host, "http": {"paths": [{"path": path}]}}]}})
    }

    #[test]
    fn a_host_is_taken_by_its_owner_and_a_shared_one_by_the_same_path() {
        let wanted = ingress("shop", "a.example", "/", "");

        for (other, expected) in [
            (ingress("blog", "a.example", "/blog", ""), true),
            (ingress("blog", "*.example", "/", "third"), true),
            (ingress("blog", "b.example", "/", ""), false),
            (ingress("blog", "", "/", ""), false),
            (ingress("blog", "*.example", "/", "third, shop"), false),
            (ingress("blog", "a.example", "/blog", "*"), false),
            (ingress("blog", "a.example", "/", "*"), true),
            (ingress("shop", "a.example", "/", ""), true),
            (ingress("shop", "a.example", "/blog", ""), false),
            (ingress("shop", "*.example", "/", ""), false),
        ] {
            assert_eq!(takes(&other, &wanted, "shop"), expected, "{other}");
        }
    }
}
