//! Asks the cluster's table of ports about those that a write adds to a Service.
//!
//! A Service gets its connections ahead of any program on a node. Kubernetes allows that, so most users get a warning,
//! but a project's credential may publish only free ports.

use super::Admission;
use skiff_api::admission::deployer::GROUP;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta::{self, list_at, str_at};
use std::collections::BTreeSet;

const WARNINGS_MAX: usize = 3;

pub async fn check(admission: &mut Admission<'_>, service: &Value) -> Result<(), Status> {
    let call = &*admission.call;
    let is_checked = call.kind.is("", "Service") && call.info.subresource.is_empty() && !call.is_in_process();
    let Some(port_check) = admission.chain.context.config.port_check.as_ref().filter(|_| is_checked) else {
        return Ok(());
    };

    let added = &ports_on_nodes(service) - &admission.old.map(ports_on_nodes).unwrap_or_default();
    if added.is_empty() {
        return Ok(());
    }

    let name = meta::name(service);
    let mut taken = (port_check.0)(call.key_namespace(), name, added.into_iter().collect()).await?;

    // For any other holder, the Service waits, and its status and events say so.
    taken.retain(|port| port.is_of_program);
    if let Some(port) = taken.first().filter(|_| call.user.is_in(GROUP)) {
        return Err(admission.forbidden(name, &format!("{}; choose another port", port.message)));
    }

    for port in taken.iter().take(WARNINGS_MAX) {
        admission.call.warn(format!("{}, which loses it to this Service", port.message));
    }
    Ok(())
}

/// The ports that a Service names on the nodes' addresses.
fn ports_on_nodes(service: &Value) -> BTreeSet<(String, u16)> {
    let spec = &service["spec"];
    let is_on_nodes = spec["type"] == "LoadBalancer" && spec["loadBalancerClass"].is_null();
    let fields = if is_on_nodes { &["port", "nodePort"][..] } else { &["nodePort"] };

    let mut named = BTreeSet::from_iter(port_in(spec, "healthCheckNodePort").map(|number| ("TCP".to_owned(), number)));
    for entry in list_at(spec, &["ports"]) {
        let numbers = fields.iter().filter_map(|field| port_in(entry, field));
        named.extend(numbers.map(|number| (str_at(entry, &["protocol"]).to_owned(), number)));
    }
    named
}

fn port_in(object: &Value, field: &str) -> Option<u16> {
    u16::try_from(object[field].as_u64()?).ok().filter(|number| *number > 0)
}
