//! CNI network configuration lists and plugin input (CNI specification 1.0, sections 1 and 3, and its capability
//! conventions).

use crate::config::{HostPort, PodNetworkOptions};
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use skiff_json::{Map, Value, json};
use skiff_netlink::Cidr;
use std::net::IpAddr;
use std::path::Path;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfList {
    cni_version: String,
    name: String,
    pub plugins: Vec<Plugin>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Plugin {
    #[serde(rename = "type")]
    pub program: String,
    #[serde(default)]
    capabilities: Map,
    #[serde(flatten)]
    rest: Map,
}

impl Plugin {
    pub fn has_capability(&self, capability: &str) -> bool {
        self.capabilities.get(capability) == Some(&Value::Bool(true))
    }
}

impl ConfList {
    /// Loads the first configuration in name order, as other runtimes do.
    pub fn first_in(dir: &Path) -> Result<ConfList> {
        let files = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let file = files
            .filter(|file| {
                file.extension()
                    .is_some_and(|extension| extension == "conflist" || extension == "conf" || extension == "json")
            })
            .min();
        let file = file.with_context(|| {
            format!(
                "{} has no configuration for CNI plugins: put a .conflist there, or see --cni-conf-dir",
                dir.display()
            )
        })?;

        let read = || ConfList::of(skiff_json::from_slice(&std::fs::read(&file)?)?);
        read().with_context(|| format!("read {}", file.display()))
    }

    fn of(mut value: Value) -> Result<ConfList> {
        if value.get("plugins").is_none() {
            value = json!({"cniVersion": value["cniVersion"], "name": value["name"], "plugins": [value]});
        }

        let list: ConfList =
            skiff_json::from_value(value).context("it needs a cniVersion, a name, and plugins with a type")?;

        ensure!(list.cni_version.as_str() >= "0.3", "cniVersion {} is too old: 0.3.0 at least", list.cni_version);
        ensure!(!list.plugins.is_empty(), "it lists no plugins");
        ensure!(
            list.plugins.iter().all(|plugin| !plugin.program.contains('/')),
            "a plugin's type is a name, not a path"
        );
        Ok(list)
    }

    pub fn has_capability(&self, capability: &str) -> bool {
        self.plugins.iter().any(|plugin| plugin.has_capability(capability))
    }

    /// Builds a plugin's stdin. `runtime_config` holds the runtime configuration by capability.
    pub fn input(&self, plugin: &Plugin, runtime_config: &Map, previous: Option<&Value>) -> Value {
        let mut input = Value::Object(plugin.rest.clone());
        for (field, text) in [("cniVersion", &self.cni_version), ("name", &self.name), ("type", &plugin.program)] {
            input[field] = text.as_str().into();
        }

        let supported: Map =
            runtime_config.clone().into_iter().filter(|(capability, _)| plugin.has_capability(capability)).collect();
        if !supported.is_empty() {
            input["runtimeConfig"] = supported.into();
        }
        if let Some(previous) = previous {
            input["prevResult"] = previous.clone();
        }

        input
    }
}

/// The runtime configuration by capability. `ranges` are this node's pod CIDRs.
pub fn offered(options: &PodNetworkOptions, ranges: &[Cidr]) -> Map {
    let port_mapping = |port: &HostPort| {
        let host_ip = port.host_ip.map(|ip| ip.to_string()).unwrap_or_default();
        json!({"hostPort": port.host_port, "containerPort": port.container_port, "protocol": port.protocol.as_str(), "hostIP": host_ip})
    };

    let mut runtime_config = Map::new();
    runtime_config
        .insert("ipRanges".into(), ranges.iter().map(|range| json!([{"subnet": range.to_string()}])).collect());
    runtime_config.insert("portMappings".into(), options.host_ports.iter().map(port_mapping).collect());

    for (direction, bits) in [("ingress", options.ingress_bandwidth), ("egress", options.egress_bandwidth)] {
        let Some(bits) = bits else { continue };
        let bandwidth = runtime_config.entry("bandwidth").or_insert(Value::Null);
        bandwidth[format!("{direction}Rate")] = bits.into();
        // As on built-in links, the burst is 10 ms of traffic and at least one maximum-size packet.
        bandwidth[format!("{direction}Burst")] = (bits / 100).clamp(8 << 16, 1 << 31).into();
    }

    runtime_config
}

/// The pod's addresses in a result: the first of each family, in the order of the node's ranges.
pub fn addresses(result: &Value, ranges: &[Cidr]) -> Vec<IpAddr> {
    let device = |ip: &Value| result["interfaces"].get(ip["interface"].as_u64()? as usize);
    let entries = result["ips"].as_array().into_iter().flatten();
    let pod_entries = entries.filter(|ip| device(ip).is_none_or(|device| device["name"] == crate::pods::INSIDE));
    let pod_ips: Vec<IpAddr> =
        pod_entries.filter_map(|ip| ip["address"].as_str()?.split('/').next()?.parse().ok()).collect();
    ranges.iter().filter_map(|range| pod_ips.iter().copied().find(|ip| range.is_of_family(*ip))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugin_receives_only_its_capabilities() {
        let offered = offered(&PodNetworkOptions::default(), &Cidr::list("10.42.1.0/24").unwrap());
        let check = |file: Value, expected: &str| {
            let output = ConfList::of(file).map_or_else(
                |error| error.to_string(),
                |list| list.input(&list.plugins[0], &offered, None).to_string(),
            );
            assert!(output.contains(expected), "{output}");
        };

        let list = |plugins: Value| json!({"cniVersion": "1.0.0", "name": "n", "plugins": plugins});
        check(list(json!([{"type": "a", "x": 1}])), r#"{"x":1,"cniVersion":"1.0.0","name":"n","type":"a"}"#);
        check(
            list(json!([{"type": "a", "capabilities": {"ipRanges": true, "portMappings": false}}])),
            r#"{"ipRanges":[[{"subnet":"10.42.1.0/24"}]]}"#,
        );
        check(json!({"cniVersion": "0.3.1", "name": "n", "type": "a"}), r#""type":"a""#);
        check(json!({"cniVersion": "0.2.0", "name": "n", "type": "a"}), "too old");
        check(list(json!([{"type": "../sh"}])), "not a path");
        check(list(json!([])), "no plugin");
        check(json!(7), "it needs");
    }

    #[test]
    fn uses_only_addresses_of_pod_device() {
        let ips = json!([{"address": "10.0.0.1/8", "interface": 0}, 7, {"address": "fd00::2/64"}, {"address": "10.0.0.2/8", "interface": 1}]);
        let result = json!({"interfaces": [{"name": "cni0"}, {"name": "eth0"}], "ips": ips});
        let found = addresses(&result, &Cidr::list("10.42.1.0/24,fd42::/64").unwrap());

        assert_eq!(format!("{found:?}"), "[10.0.0.2, fd00::2]");
    }
}
