//! `skiff compose ps`: the project's pods, and the addresses of their published ports.

use super::containers::{self, Container, State};
use super::objects::{Objects, WORKLOADS, is_stopped, service, template};
use super::{ports, sites};
use serde::Serialize;
use skiff_base::escape::Escape as _;
use skiff_compose::dns_label;
use skiff_console::print::{JsonArgs, print_text};
use skiff_console::table::Table;
use skiff_json::{Value, json};
use skiff_reconcile::sites::with_port;
use skiff_types::meta;
use std::collections::BTreeSet;

/// List the project's pods and published ports
#[derive(clap::Args, Debug, Default)]
pub struct PsArgs {
    /// Only these services
    #[arg(value_name = "SERVICES")]
    names: Vec<String>,
    /// Also list stopped services, which have no pod
    #[arg(short, long)]
    all: bool,
    /// Print the names of the services
    #[arg(long)]
    services: bool,
    /// Only containers in this state: running, exited, restarting, created or removing
    #[arg(long, visible_alias = "filter", value_parser = parse_state)]
    status: Vec<String>,
    #[command(flatten)]
    output: FormatArgs,
}

fn parse_state(text: &str) -> Result<String, &'static str> {
    match text.trim_start_matches("status=") {
        state @ ("running" | "exited" | "restarting" | "created" | "removing" | "paused" | "dead") => Ok(state.into()),
        _ => Err("expected running, exited, restarting, created or removing"),
    }
}

#[derive(clap::Args, Debug, Default)]
pub struct FormatArgs {
    /// Print only names
    #[arg(short, long)]
    quiet: bool,
    /// Output format, as Docker names the flag
    #[arg(long, value_parser = ["table", "json"])]
    format: Option<String>,
    #[command(flatten)]
    json: JsonArgs,
}

impl FormatArgs {
    pub fn print<'n>(
        &self,
        rows: &impl Serialize,
        names: impl Iterator<Item = &'n String>,
        table: String,
    ) -> anyhow::Result<()> {
        match self.format.as_deref() {
            _ if self.quiet => print_names(names),
            Some("json") => print_text(&format!("{:#}\n", json!(rows))),
            _ => self.json.print(rows, || table),
        }
    }
}

fn print_names<'n>(names: impl Iterator<Item = &'n String>) -> anyhow::Result<()> {
    names.collect::<BTreeSet<_>>().iter().try_for_each(|name| print_text(&format!("{name}\n")))
}

#[derive(Default, Serialize)]
struct Row {
    name: String,
    service: String,
    status: State,
    restarts: u64,
    node: String,
    ports: Vec<String>,
    /// The URLs of its Ingresses.
    sites: Vec<String>,
}

pub struct PublishedPort {
    /// `IP:PORT`.
    pub address: String,
    /// The port in the container.
    pub target: u64,
    pub protocol: String,
}

impl PublishedPort {
    /// `entry` is a port of a Service or of a container.
    fn new(ip: &str, number: &Value, target: &Value, entry: &Value) -> Option<PublishedPort> {
        Some(PublishedPort {
            address: with_port(ip, number.as_u64()?.try_into().ok()?),
            target: target.as_u64()?,
            protocol: entry["protocol"].as_str()?.to_lowercase(),
        })
    }
}

impl std::fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}->{}/{}", self.address, self.target, self.protocol)
    }
}

/// Where a Service's ports are reachable. Until it has an address, its node ports on `host` serve instead.
fn addresses(published: &Value, host: &str, virtual_ip: Option<&str>) -> Vec<PublishedPort> {
    let balancers = published["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
    let balancers: Vec<_> = balancers.filter_map(|balancer| balancer["ip"].as_str()).collect();
    let preferred = [virtual_ip, Some(host)].into_iter().flatten().find(|ip| balancers.contains(ip));
    let address = preferred.or(balancers.first().copied());

    let loopback = ports::on_loopback(published).split(',').next().and_then(|entry| entry.rsplit_once(':'));
    let loopback =
        loopback.map(|(ip, _)| ip.trim_matches(['[', ']'])).filter(|_| published["spec"]["type"] == "ClusterIP");

    let address = address.or(published["spec"]["externalIPs"][0].as_str()).or(loopback);
    let describe = |port: &Value| {
        let (ip, number) = address.map_or((host, &port["nodePort"]), |address| (address, &port["port"]));
        PublishedPort::new(ip, number, &port["targetPort"], port)
    };
    published["spec"]["ports"].as_array().into_iter().flatten().filter_map(describe).collect()
}

/// The ports of a container, given the project's Services.
pub fn published_ports(container: &Container, services: &[Value], virtual_ip: Option<&str>) -> Vec<PublishedPort> {
    let pod = &container.pod;
    let own_services = services.iter().filter(|object| service(object) == container.service);
    let of_services =
        own_services.filter_map(|object| Some(addresses(object, pod["status"]["hostIP"].as_str()?, virtual_ip)));

    let specs = containers::specs(pod).filter(|spec| spec["name"] == container.service.as_str());
    let host_ports = specs.flat_map(|spec| meta::list_at(spec, &["ports"])).filter_map(|port| {
        PublishedPort::new(meta::str_at(port, &["hostIP"]), &port["hostPort"], &port["containerPort"], port)
    });
    of_services.flatten().chain(host_ports).collect()
}

impl Row {
    fn of(container: &Container, published: &[Value], virtual_ip: Option<&str>) -> Row {
        let pod = &container.pod;
        let ports = published_ports(container, published, virtual_ip).iter().map(PublishedPort::to_string).collect();

        Row {
            name: meta::name(pod).into(),
            service: container.service.clone(),
            status: container.state(),
            restarts: container.restarts(),
            node: meta::str_at(pod, &["spec", "nodeName"]).into(),
            ports,
            sites: Vec::new(),
        }
    }
}

pub async fn run(objects: &Objects, args: &PsArgs) -> anyhow::Result<()> {
    let (containers, published, urls, cluster) = tokio::try_join!(
        containers::list(objects, &[]),
        objects.list(&["Service"]),
        sites::urls(objects),
        objects.api.addresses()
    )?;
    let virtual_ip = cluster.virtual_ip.as_ref().map(|ip| ip.address.as_str());

    let mut rows: Vec<_> = containers.iter().map(|container| Row::of(container, &published, virtual_ip)).collect();
    for row in &mut rows {
        row.sites = urls.iter().filter(|(service, _)| *service == row.service).map(|(_, url)| url.clone()).collect();
    }
    if args.all || !args.status.is_empty() {
        for workload in objects.list(&WORKLOADS).await?.iter().filter(|workload| is_stopped(workload)) {
            for Container { service, .. } in containers::of_pod(template(workload)) {
                // A Job keeps a pod that has ended.
                if rows.iter().any(|row| row.service == service && matches!(row.status, State::Exited(_))) {
                    continue;
                }
                rows.push(Row { name: meta::name(workload).into(), service, status: State::Stopped, ..Row::default() });
            }
        }
    }

    rows.retain(|row| args.names.is_empty() || args.names.iter().any(|name| dns_label(name) == row.service));
    rows.retain(|row| args.status.is_empty() || args.status.iter().any(|state| state == row.status.docker_name()));
    // Scripts take a name as the sign that the service is up.
    if (args.services || args.output.quiet) && !args.all && args.status.is_empty() {
        rows.retain(|row| matches!(row.status.docker_name(), "running" | "restarting"));
    }
    if args.services {
        return print_names(rows.iter().map(|row| &row.service));
    }

    let cells = |row: &Row| {
        let Row { name, service, status, restarts, node, ports, sites } = row;
        [name, service, &status.to_string(), &restarts.to_string(), node, &[&ports[..], sites].concat().join(", ")]
            .map(String::clone)
    };
    let text = table(["NAME", "SERVICE", "STATUS", "RESTARTS", "NODE", "PORTS"], rows.iter().map(cells));
    args.output.print(&rows, rows.iter().map(|row| &row.name), text)
}

/// The end of a deployment: the pods, and then the lines about its sites.
pub async fn summarize(objects: &Objects, sites: &[String]) -> anyhow::Result<()> {
    run(objects, &PsArgs::default()).await?;
    if sites.is_empty() {
        return Ok(());
    }
    print_text(&format!("\n{}\n", sites.join("\n")))
}

pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    Table::new(header).rows(rows.map(|row| row.map(|cell| cell.one_line()))).trimmed().text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_shown_at_the_virtual_ip_if_its_service_has_that() {
        let published = json!({
            "spec": {"ports": [{"port": 81, "targetPort": 80, "protocol": "TCP"}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}, {"ip": "192.0.2.1"}]}},
        });

        for (virtual_ip, ip) in
            [(Some("192.0.2.9"), "192.0.2.9"), (Some("192.0.2.8"), "192.0.2.1"), (None, "192.0.2.1")]
        {
            let found = addresses(&published, "192.0.2.1", virtual_ip);
            assert_eq!(Vec::from_iter(found.iter().map(PublishedPort::to_string)), [format!("{ip}:81->80/tcp")]);
        }
    }
}
