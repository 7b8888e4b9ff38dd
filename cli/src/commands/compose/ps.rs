//! `skiff compose ps`: the project's pods, and the addresses of their published ports.

use super::objects::{Objects, service};
use super::state::status;
use crate::commands::shared::JsonArgs;
use serde::Serialize;
use skiff_compose::dns_label;
use skiff_json::Value;
use skiff_types::meta;

/// List the project's pods and published ports
#[derive(clap::Args, Debug, Default)]
pub struct PsArgs {
    /// Only these services
    services: Vec<String>,
    /// Accepted for compatibility; stopped pods are always listed
    #[arg(short, long, hide = true)]
    all: bool,
    #[command(flatten)]
    output: JsonArgs,
}

#[derive(Serialize)]
struct Row {
    name: String,
    service: String,
    status: String,
    restarts: u64,
    node: String,
    ports: Vec<String>,
}

/// Where a Service's ports are reachable. Until it has an address, its node ports on `host` serve instead.
fn addresses(published: &Value, host: &str) -> Vec<String> {
    let balancers = published["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
    let balancers: Vec<_> = balancers.filter_map(|one| one["ip"].as_str()).collect();
    let own = balancers.iter().find(|ip| **ip == host).or(balancers.first()).copied();
    let address = own.or(published["spec"]["externalIPs"][0].as_str());
    let describe = |port: &Value| {
        let (ip, number) = address.map_or((host, &port["nodePort"]), |address| (address, &port["port"]));
        let ip = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
        Some(format!("{ip}:{}->{}/{}", number.as_u64()?, port["targetPort"], port["protocol"].as_str()?.to_lowercase()))
    };
    published["spec"]["ports"].as_array().into_iter().flatten().filter_map(describe).collect()
}

pub async fn run(objects: &Objects, args: &PsArgs) -> anyhow::Result<()> {
    let (mut pods, published) = (objects.list(&["Pod"]).await?, objects.list(&["Service"]).await?);
    pods.retain(|pod| args.services.is_empty() || args.services.iter().any(|name| dns_label(name) == service(pod)));
    let row = |pod: &Value| {
        let own = published.iter().filter(|one| service(one) == service(pod));
        let host = pod["status"]["hostIP"].as_str();
        Row {
            name: meta::name(pod).into(),
            service: service(pod).into(),
            status: status(pod),
            restarts: pod["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap_or(0),
            node: pod["spec"]["nodeName"].as_str().unwrap_or_default().into(),
            ports: own.flat_map(|one| host.map(|host| addresses(one, host))).flatten().collect(),
        }
    };
    let rows: Vec<_> = pods.iter().map(row).collect();
    args.output.print(&rows, || table(&rows))
}

fn table(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let Row { name, service, status, restarts, node, ports } = row;
        [name, service, status, &restarts.to_string(), node, &ports.join(", ")].map(String::clone)
    };
    let header = ["NAME", "SERVICE", "STATUS", "RESTARTS", "NODE", "PORTS"].map(String::from);
    let lines: Vec<_> = [header].into_iter().chain(rows.iter().map(cells)).collect();
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0) + 3;
    let format = |line: &[String; 6]| {
        let padded: String = line.iter().enumerate().map(|(at, cell)| format!("{cell:0$}", width(at))).collect();
        format!("{}\n", padded.trim_end())
    };
    lines.iter().map(format).collect()
}
