//! The URLs of a project's Ingresses, and the published ports that take their requests away.

use crate::commands::compose::containers::specs;
use crate::commands::compose::objects::{Objects, describe, if_permitted, is_stopped, service, template};
use skiff_compose::PROJECT_LABEL;
use skiff_json::Value;
use skiff_objects::ingress::{CLASS, POOL, PORTS};
use skiff_operations::connection::query;
use skiff_types::meta;
use std::collections::BTreeSet;

/// The nodes' ports for HTTP and HTTPS. 0 is a port that they do not serve.
type IngressPorts = [u64; 2];
const USUAL_PORTS: IngressPorts = [80, 443];
/// The number of host names that a warning lists.
const HOSTS_MAX: usize = 3;

/// A user who may not list the nodes gets the usual ports.
pub(super) async fn ingress_ports(objects: &Objects) -> anyhow::Result<IngressPorts> {
    let nodes = objects.in_cluster("Node", "").await?;
    if nodes.is_empty() {
        return Ok(USUAL_PORTS);
    }

    let listed = nodes.iter().filter_map(|node| meta::annotation(node, PORTS)).find(|text| !text.is_empty());
    let ports: Vec<u64> = listed.unwrap_or_default().split(',').filter_map(|port| port.parse().ok()).collect();
    Ok(match ports[..] {
        [http, https] => [http, https],
        // The annotation leaves out a port that is turned off.
        [https] if https % 1000 == USUAL_PORTS[1] => [0, https],
        [http] => [http, 0],
        _ => [0, 0],
    })
}

async fn own_ingresses(objects: &Objects) -> anyhow::Result<Vec<Value>> {
    Ok(if_permitted(objects.list(&["Ingress"]).await)?.unwrap_or_default())
}

/// Each URL with its Compose service.
pub async fn urls(objects: &Objects) -> anyhow::Result<BTreeSet<(String, String)>> {
    let ingresses = own_ingresses(objects).await?;
    if ingresses.is_empty() {
        return Ok(BTreeSet::new());
    }

    let ports = ingress_ports(objects).await?;
    Ok(ingresses.iter().filter_map(|ingress| Some((service(ingress).to_owned(), url(ingress, ports)?))).collect())
}

/// The host of a project's Ingress, which is empty for any host.
pub(super) fn host(ingress: &Value) -> &str {
    meta::str_at(&ingress["spec"]["rules"][0], &["host"])
}

/// An Ingress of a project has one rule. Without a host, its first address is the virtual IP, if there is one.
pub(super) fn url(ingress: &Value, ports: IngressPorts) -> Option<String> {
    let address = ingress["status"]["loadBalancer"]["ingress"][0]["ip"].as_str();
    let host = ingress["spec"]["rules"][0]["host"].as_str().or(address)?;
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };

    let at = usize::from(!ingress["spec"]["tls"][0].is_null());
    let port = if ports[at] == USUAL_PORTS[at] { String::new() } else { format!(":{}", ports[at]) };
    (ports[at] != 0).then(|| format!("{}://{host}{port}", ["http", "https"][at]))
}

/// Warns if a published port keeps requests from this project's host names, or this project's port from others'.
pub async fn warn_of_conflicts(objects: &Objects) -> anyhow::Result<()> {
    let ingresses = served_ingresses(objects).await?;
    if ingresses.is_empty() {
        return warn_from_events(objects).await;
    }

    let (ports, services, workloads) = tokio::try_join!(
        ingress_ports(objects),
        objects.in_cluster("Service", ""),
        objects.in_cluster("Deployment", PROJECT_LABEL)
    )?;
    for warning in conflicts(&ingresses, &[services, workloads].concat(), ports, |object| objects.owns(object)) {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

/// The ports on which the nodes listen for Ingresses, and their host names. `None` if the user sees no Ingress.
pub async fn served(objects: &Objects) -> anyhow::Result<Option<(IngressPorts, String)>> {
    let ingresses = served_ingresses(objects).await?;
    if ingresses.is_empty() {
        return Ok(None);
    }
    Ok(Some((ingress_ports(objects).await?, hosts(&ingresses))))
}

pub(super) async fn served_ingresses(objects: &Objects) -> anyhow::Result<Vec<Value>> {
    let mut ingresses = objects.in_cluster("Ingress", "").await?;
    ingresses.retain(|ingress| ingress["spec"]["ingressClassName"].as_str().is_none_or(|class| class == CLASS));
    Ok(ingresses)
}

/// The error for a service that publishes a port of the Ingresses.
pub fn port_is_taken(service: &str, port: u64, hosts: &str) -> String {
    format!(
        "{service} cannot have port {port}, which is taken by the Ingresses for {hosts}. Publish another port, or give \
         it a host name under x-skiff"
    )
}

/// For a user who sees only the project's namespace.
async fn warn_from_events(objects: &Objects) -> anyhow::Result<()> {
    let ingresses = own_ingresses(objects).await?;
    let Some(first) = ingresses.first() else { return Ok(()) };

    let about = format!("involvedObject.uid={},reason=PortTaken", meta::uid(first));
    let path = objects.collection("Event") + &query(&[("fieldSelector", &about)]);
    for event in if_permitted(objects.items("Event", &path).await)?.unwrap_or_default() {
        eprintln!("warning: requests may not reach {}: {}", hosts(&ingresses), meta::str_at(&event, &["message"]));
    }
    Ok(())
}

/// The TCP ports on the nodes' addresses that a Service or workload requests, and whether it has them.
pub(super) fn node_ports(object: &Value) -> (Vec<u64>, bool) {
    let spec = &object["spec"];
    let is_tcp = |port: &&Value| port["protocol"].as_str().is_none_or(|protocol| protocol == "TCP");

    if spec["type"] == "LoadBalancer" && spec["loadBalancerClass"] != POOL {
        let ports = meta::list_at(spec, &["ports"]).iter().filter(is_tcp).filter_map(|port| port["port"].as_u64());
        return (ports.collect(), !object["status"]["loadBalancer"]["ingress"][0].is_null());
    }

    let is_local =
        |port: &&Value| meta::str_at(port, &["hostIP"]).parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
    let ports = specs(template(object)).flat_map(|container| meta::list_at(container, &["ports"]));
    let ports = ports.filter(is_tcp).filter(|port| !is_local(port) && !is_stopped(object));
    (ports.filter_map(|port| port["hostPort"].as_u64()).collect(), true)
}

fn conflicts(
    ingresses: &[Value],
    publishers: &[Value],
    ports: IngressPorts,
    is_own: impl Fn(&Value) -> bool,
) -> Vec<String> {
    let own_ingresses: Vec<_> = ingresses.iter().filter(|ingress| is_own(ingress)).cloned().collect();
    let mut warnings = Vec::new();

    for publisher in publishers {
        let affected = if is_own(publisher) { ingresses } else { &own_ingresses };
        let (requested, has_them) = node_ports(publisher);
        let holder = format!("{} in the namespace {}", describe(publisher), meta::namespace(publisher));

        for port in requested.iter().filter(|port| ports.contains(port) && !affected.is_empty()) {
            let hosts = hosts(affected);
            if has_them {
                warnings.push(format!(
                    "port {port} is taken by {holder}, which gets the requests for {hosts}. Publish another port \
                     there, or give that service a host name under x-skiff"
                ));
            } else if is_own(publisher) {
                warnings.push(port_is_taken(service(publisher), *port, &hosts));
            }
        }
    }
    warnings
}

fn hosts(ingresses: &[Value]) -> String {
    let of_ingress = |ingress: &Value| {
        let host = ingress["spec"]["rules"][0]["host"].as_str().unwrap_or("any host");
        format!("{host} (namespace {})", meta::namespace(ingress))
    };
    let all_sites: BTreeSet<_> = ingresses.iter().map(of_ingress).collect();

    let listed = all_sites.iter().take(HOSTS_MAX).cloned().collect::<Vec<_>>().join(", ");
    if all_sites.len() > HOSTS_MAX { format!("{listed} and {} more", all_sites.len() - HOSTS_MAX) } else { listed }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn ingress(namespace: &str) -> Value {
        json!({"metadata": {"namespace": namespace}, "spec": {"rules": [{"host": "a.example"}]}})
    }

    #[test]
    fn both_projects_learn_of_a_conflict() {
        let balancer = |port: u64, has_address: bool| {
            let addresses = if has_address { json!([{"ip": "192.0.2.1"}]) } else { json!([]) };
            json!({"kind": "Service", "metadata": {"namespace": "port", "name": "web"},
                "spec": {"type": "LoadBalancer", "ports": [{"port": port}]},
                "status": {"loadBalancer": {"ingress": addresses}}})
        };
        let host_port = |ip: &str| {
            let containers = json!([{"ports": [{"hostIP": ip, "hostPort": 80}]}]);
            json!({"metadata": {"namespace": "port"}, "spec": {"template": {"spec": {"containers": containers}}}})
        };

        for (publisher, project, expect) in [
            (balancer(80, true), "site", "port 80 is taken by service/web in the namespace port"),
            (balancer(443, true), "port", "gets the requests for a.example (namespace site)"),
            (balancer(80, false), "port", "cannot have port 80, which is taken by the Ingresses for a.example"),
            (host_port("192.0.2.1"), "site", "port 80 is taken"),
            (balancer(80, false), "site", ""),
            (balancer(80, true), "third", ""),
            (balancer(8080, true), "site", ""),
            (host_port("127.0.0.1"), "site", ""),
        ] {
            let is_own = |object: &Value| meta::namespace(object) == project;
            let found = conflicts(&[ingress("site")], &[publisher], USUAL_PORTS, is_own).concat();
            assert!(found.contains(expect) && found.is_empty() == expect.is_empty(), "{project}: {found}");
        }
    }

    #[test]
    fn a_url_has_the_scheme_and_any_unusual_port() {
        let mut secure = ingress("d");
        secure["spec"]["tls"] = json!([{}]);
        let any_host = json!({"status": {"loadBalancer": {"ingress": [{"ip": "fd00::1"}]}}});

        assert_eq!(url(&ingress("d"), USUAL_PORTS).unwrap(), "http://a.example");
        assert_eq!(url(&secure, [80, 8443]).unwrap(), "https://a.example:8443");
        assert_eq!(url(&any_host, USUAL_PORTS).unwrap(), "http://[fd00::1]");
    }
}
