//! Picks a backend for a Service from its stored EndpointSlices, as a node's proxy rules would.

use super::Dialer;
use crate::storage::encode::Stored;
use crate::storage::errors::store_status;
use crate::storage::keys;
use crate::storage::read::Consistency;
use crate::storage::selector::SelectorQuery;
use skiff_api::field_selector::FieldSelector;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::selector::LabelSelector;
use skiff_types::meta;

const SLICES: &str = "endpointslices";
const SLICES_GROUP: &str = "discovery.k8s.io";

/// A backend of a Service port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    Pod {
        namespace: String,
        name: String,
        port: u16,
    },
    /// A manually created endpoint, or the target of an ExternalName Service.
    Address {
        host: String,
        port: u16,
    },
}

impl Dialer {
    /// Picks a ready backend at random. Fails with 503 if there is none, or 404 if the Service does not exist.
    pub(super) async fn pick_backend(&self, namespace: &str, name: &str, port: &str) -> Result<Backend, Status> {
        let service =
            self.store.read_key(&keys::object_of("", "services", namespace, name), Consistency::Local).await?;
        let service = service.ok_or_else(|| Status::not_found("", "services", name))?.decode();
        let slices = self.slices(namespace, name).await?;
        let mut candidates = backends(&service, &slices, port)?;
        let Some(last_index) = candidates.len().checked_sub(1).and_then(|last_index| u32::try_from(last_index).ok())
        else {
            return Err(Status::service_unavailable(format!("no endpoints available for service {name:?}")));
        };
        Ok(candidates.swap_remove(self.environment.between(0, last_index) as usize))
    }

    /// The Service's EndpointSlices, by the index of labels.
    pub async fn slices(&self, namespace: &str, name: &str) -> Result<Vec<Value>, Status> {
        let label = format!("kubernetes.io/service-name={name}");
        let labels = LabelSelector::parse(&label).map_err(|error| Status::bad_request(error.to_string()))?;
        let scope = format!("{SLICES_GROUP}/{SLICES}/{namespace}/");
        let query = SelectorQuery { scope: &scope, labels: &labels, fields: &FieldSelector::default() };

        if let Some((indexed_keys, revision)) =
            self.selector_cache.pick(&self.store, &self.store.kinds().now(), &query, Consistency::Local).await
        {
            let keys: Vec<String> = indexed_keys.iter().map(|key| format!("{}{key}", keys::ROOT)).collect();
            let pairs = self.store.pairs(keys.iter().map(String::as_bytes), revision).map_err(store_status)?;
            return Ok(pairs.iter().map(|pair| Stored::of(pair).decode()).collect());
        }

        let scanned = self.store.scan(&format!("{}{scope}", keys::ROOT)).await?;
        let objects = scanned.kvs.iter().map(|pair| Stored::of(pair).decode());
        Ok(objects.filter(|slice| labels.matches(meta::labels(slice))).collect())
    }
}

fn number(port: &Value) -> Option<u16> {
    port.as_u64().and_then(|port| u16::try_from(port).ok())
}

/// All ready backends of a Service port, given by name or number.
fn backends(service: &Value, slices: &[Value], port: &str) -> Result<Vec<Backend>, Status> {
    let ports = meta::list_at(service, &["spec", "ports"]);
    let port_number: Option<u16> = port.parse().ok();
    let is_requested = |entry: &&Value| {
        port_number.map_or(entry["name"] == port, |port_number| number(&entry["port"]) == Some(port_number))
    };

    if meta::str_at(service, &["spec", "type"]) == "ExternalName" {
        let port = port_number.or_else(|| ports.iter().find(is_requested).and_then(|entry| number(&entry["port"])));
        let host = meta::str_at(service, &["spec", "externalName"]).to_owned();
        return Ok(port.map(|port| Backend::Address { host, port }).into_iter().collect());
    }

    let Some(requested) = ports.iter().find(is_requested) else {
        let name = meta::name(service);
        return Err(Status::service_unavailable(format!("no service port {port:?} found for service {name:?}")));
    };
    Ok(ready(slices, meta::str_at(requested, &["name"])))
}

/// The ready backends in the slices for the named port (empty for the unnamed one).
pub fn ready(slices: &[Value], port_name: &str) -> Vec<Backend> {
    let mut backends = Vec::new();
    for slice in slices {
        let slice_port =
            meta::list_at(slice, &["ports"]).iter().find(|entry| meta::str_at(entry, &["name"]) == port_name);
        let Some(port) = slice_port.and_then(|entry| number(&entry["port"])) else { continue };
        let ready_endpoints =
            meta::list_at(slice, &["endpoints"]).iter().filter(|endpoint| endpoint["conditions"]["ready"] != false);
        backends.extend(ready_endpoints.filter_map(|endpoint| backend_of(endpoint, meta::namespace(slice), port)));
    }
    backends
}

fn backend_of(endpoint: &Value, namespace: &str, port: u16) -> Option<Backend> {
    let target = &endpoint["targetRef"];
    if target["kind"] == "Pod" {
        return Some(Backend::Pod { namespace: namespace.into(), name: meta::str_at(target, &["name"]).into(), port });
    }
    let host = meta::list_at(endpoint, &["addresses"]).first()?.as_str()?.to_owned();
    Some(Backend::Address { host, port })
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn selects_ready_backends() {
        let service = |kind: &str| {
            json!({
                "metadata": {"name": "web", "namespace": "shop"},
                "spec": {
                    "type": kind, "externalName": "db.example.com",
                    "ports": [{"name": "http", "port": 80, "targetPort": "web"}, {"name": "tls", "port": 443}],
                },
            })
        };

        let pod = |name: &str, conditions: Value| json!({"addresses": ["10.0.0.1"], "conditions": conditions, "targetRef": {"kind": "Pod", "name": name}});
        let slices = [
            json!({
                "metadata": {"name": "web-1", "namespace": "shop"},
                "ports": [{"name": "http", "port": 8080}],
                "endpoints": [pod("a", json!({"ready": true})), pod("b", json!({"ready": false})), pod("c", json!({}))],
            }),
            json!({
                "metadata": {"name": "web-2", "namespace": "shop"},
                "ports": [{"name": "tls", "port": 8443}],
                "endpoints": [{"addresses": ["192.0.2.7"], "conditions": {"ready": true}}],
            }),
        ];

        let check = |kind: &str, port: &str, expected: Result<&[&str], &str>| {
            let found = backends(&service(kind), &slices, port);
            let addresses = found.map_err(|status| status.message).map(|selected| {
                let describe = |backend: &Backend| match backend {
                    Backend::Pod { namespace, name, port } => format!("{namespace}/{name}:{port}"),
                    Backend::Address { host, port } => format!("{host}:{port}"),
                };
                selected.iter().map(describe).collect::<Vec<_>>()
            });

            match expected {
                Ok(expected) => assert_eq!(
                    addresses.as_deref(),
                    Ok(&expected.iter().map(|e| e.to_string()).collect::<Vec<_>>()[..]),
                    "{kind} {port}"
                ),
                Err(fragment) => assert!(
                    addresses.as_ref().is_err_and(|message| message.contains(fragment)),
                    "{kind} {port}: {addresses:?}"
                ),
            }
        };

        check("ClusterIP", "http", Ok(&["shop/a:8080", "shop/c:8080"]));
        check("ClusterIP", "80", Ok(&["shop/a:8080", "shop/c:8080"]));
        check("NodePort", "443", Ok(&["192.0.2.7:8443"]));
        check("ClusterIP", "8080", Err("no service port \"8080\" found for service \"web\""));
        check("ExternalName", "443", Ok(&["db.example.com:443"]));
        check("ExternalName", "5432", Ok(&["db.example.com:5432"]));
        check("ExternalName", "tls", Ok(&["db.example.com:443"]));
        check("ExternalName", "other", Ok(&[]));
    }
}
