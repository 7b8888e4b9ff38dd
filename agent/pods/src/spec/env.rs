//! Builds a container's environment from Services, ConfigMaps, Secrets and literal values.
//!
//! Later entries win: Service variables, then `envFrom` in order, then `env` in order. `$(NAME)` refers to earlier
//! entries. A missing required source fails the container with an error that names it.

use crate::desired::DesiredState;
use crate::objects::ObjectMap;
use crate::spec::budget::Budget;
use crate::spec::fields::{DownwardContext, field};
use crate::spec::resources::{NodeCapacity, inherit_limits, resource_field};
use k8s_openapi::api::core::v1::{Container, EnvVarSource, Pod, Service};
use std::collections::BTreeMap;

/// A container's variables, in order of first definition.
pub fn environment(
    pod: &Pod,
    container: &Container,
    desired: &DesiredState,
    downward_context: &DownwardContext,
    node: NodeCapacity,
) -> Result<Vec<(String, String)>, String> {
    let mut env = Environment {
        list: Vec::new(),
        positions: BTreeMap::new(),
        budget: Budget::of_container("the environment", pod),
    };

    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let has_service_links = pod.spec.as_ref().and_then(|spec| spec.enable_service_links).unwrap_or(true);
    for service in linked_services(&desired.services, namespace, has_service_links) {
        let variables = service_variables(service).into_iter().try_for_each(|(name, value)| env.set(name, value));
        variables.map_err(|reason| format!("{reason}, or set enableServiceLinks: false"))?;
    }

    for source in container.env_from.iter().flatten() {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        if let Some(reference) = &source.config_map_ref {
            let key = (namespace.to_owned(), reference.name.clone());
            match desired.config_maps.get(&key) {
                Some(map) => map
                    .data
                    .iter()
                    .flatten()
                    .try_for_each(|(name, value)| env.set(format!("{prefix}{name}"), value.clone()))?,
                None if reference.optional == Some(true) => {}
                None => return Err(format!("configmap {:?} not found", reference.name)),
            }
        }
        if let Some(reference) = &source.secret_ref {
            let key = (namespace.to_owned(), reference.name.clone());
            match desired.secrets.get(&key) {
                Some(secret) => {
                    for (name, value) in secret.data.iter().flatten() {
                        env.set(format!("{prefix}{name}"), String::from_utf8_lossy(&value.0).into_owned())?;
                    }
                }
                None if reference.optional == Some(true) => {}
                None => return Err(format!("secret {:?} not found", reference.name)),
            }
        }
    }

    for variable in container.env.iter().flatten() {
        let value = match &variable.value_from {
            Some(source) => match resolve_reference(pod, container, source, desired, downward_context, node)? {
                Some(value) => value,
                None => continue,
            },
            // On a copy of the budget: `set` charges the result.
            None => env.budget.clone().expand(variable.value.as_deref().unwrap_or_default(), |name| env.get(name))?,
        };
        env.set(variable.name.clone(), value)?;
    }
    Ok(env.list)
}

/// Whether a variable comes from a ConfigMap or a Secret.
pub fn references_objects(container: &Container) -> bool {
    let has_whole_objects = container.env_from.as_ref().is_some_and(|sources| !sources.is_empty());
    let mut sources = container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref());

    has_whole_objects || sources.any(|source| source.config_map_key_ref.is_some() || source.secret_key_ref.is_some())
}

/// Overhead per variable: its pointer, terminators and the entries here.
const VARIABLE_BYTES: usize = 32;

struct Environment {
    budget: Budget,
    list: Vec<(String, String)>,
    positions: BTreeMap<String, usize>,
}

impl Environment {
    fn set(&mut self, name: String, value: String) -> Result<(), String> {
        self.budget.charge(name.len() + value.len() + VARIABLE_BYTES)?;
        match self.positions.get(&name) {
            Some(position) => self.list[*position].1 = value,
            None => {
                self.positions.insert(name.clone(), self.list.len());
                self.list.push((name, value));
            }
        }
        Ok(())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.positions.get(name).map(|position| self.list[*position].1.as_str())
    }
}

fn resolve_reference(
    pod: &Pod,
    container: &Container,
    source: &EnvVarSource,
    desired: &DesiredState,
    downward_context: &DownwardContext,
    node: NodeCapacity,
) -> Result<Option<String>, String> {
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();

    if let Some(reference) = &source.field_ref {
        return field(pod, &reference.field_path, downward_context, false).map(Some);
    }

    if let Some(reference) = &source.resource_field_ref {
        let container_name = reference.container_name.as_deref().filter(|name| !name.is_empty());
        let mut containers =
            pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let target = match container_name {
            Some(name) => containers
                .find(|container| container.name == name)
                .ok_or_else(|| format!("container {name:?} not found"))?,
            None => container,
        };
        let target = inherit_limits(target, pod);
        return resource_field(&target, &reference.resource, reference.divisor.as_ref(), node).map(Some);
    }

    if let Some(reference) = &source.config_map_key_ref {
        let is_optional = reference.optional == Some(true);
        let Some(map) = desired.config_maps.get(&(namespace.clone(), reference.name.clone())) else {
            return if is_optional { Ok(None) } else { Err(format!("configmap {:?} not found", reference.name)) };
        };
        return match map.data.as_ref().and_then(|data| data.get(&reference.key)) {
            Some(value) => Ok(Some(value.clone())),
            None if is_optional => Ok(None),
            None => Err(format!("couldn't find key {} in ConfigMap {namespace}/{}", reference.key, reference.name)),
        };
    }

    if let Some(reference) = &source.secret_key_ref {
        let is_optional = reference.optional == Some(true);
        let Some(secret) = desired.secrets.get(&(namespace.clone(), reference.name.clone())) else {
            return if is_optional { Ok(None) } else { Err(format!("secret {:?} not found", reference.name)) };
        };
        return match secret.data.as_ref().and_then(|data| data.get(&reference.key)) {
            Some(value) => Ok(Some(String::from_utf8_lossy(&value.0).into_owned())),
            None if is_optional => Ok(None),
            None => Err(format!("couldn't find key {} in Secret {namespace}/{}", reference.key, reference.name)),
        };
    }

    let is_empty = *source == EnvVarSource::default();
    if is_empty { Ok(Some(String::new())) } else { Err("unsupported env source".into()) }
}

/// The Services that a pod gets variables for: the API server's, and those of its namespace if `has_service_links`.
fn linked_services<'a>(
    services: &'a ObjectMap<Service>,
    namespace: &'a str,
    has_service_links: bool,
) -> impl Iterator<Item = &'a Service> {
    let api_service = services.get(&("default".into(), "kubernetes".into()));
    api_service
        .into_iter()
        .chain(services.namespace(namespace).filter(move |_| has_service_links))
        .map(|service| &**service)
}

/// `WEB_SERVICE_HOST` and the related variables.
fn service_variables(service: &Service) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    let name = service.metadata.name.as_deref().unwrap_or_default();
    let Some(spec) = &service.spec else { return variables };
    let Some(ip) = spec.cluster_ip.as_deref().filter(|ip| !ip.is_empty() && *ip != "None") else { return variables };

    let to_env_name = |text: &str| text.to_ascii_uppercase().replace('-', "_");
    let base = to_env_name(name);
    let ports = spec.ports.as_deref().unwrap_or_default();
    let Some(first) = ports.first() else { return variables };
    let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };

    variables.push((format!("{base}_SERVICE_HOST"), ip.to_owned()));
    variables.push((format!("{base}_SERVICE_PORT"), first.port.to_string()));
    for port in ports.iter().filter(|port| port.name.as_deref().is_some_and(|name| !name.is_empty())) {
        variables.push((
            format!("{base}_SERVICE_PORT_{}", to_env_name(port.name.as_deref().unwrap_or_default())),
            port.port.to_string(),
        ));
    }

    for (index, port) in ports.iter().enumerate() {
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let url = format!("{}://{host}:{}", protocol.to_ascii_lowercase(), port.port);
        let prefix = format!("{base}_PORT_{}_{protocol}", port.port);
        if index == 0 {
            variables.push((format!("{base}_PORT"), url.clone()));
        }
        variables.push((prefix.clone(), url));
        variables.push((format!("{prefix}_PROTO"), protocol.to_ascii_lowercase()));
        variables.push((format!("{prefix}_PORT"), port.port.to_string()));
        variables.push((format!("{prefix}_ADDR"), ip.to_owned()));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use std::sync::Arc;

    fn desired() -> DesiredState {
        let map = json!({"metadata": {"name": "cm"}, "data": {"a": "1", "b": "2"}});
        let secret = json!({"metadata": {"name": "s"}, "data": {"pw": "c2VjcmV0"}});
        let service = json!({"metadata": {"name": "my-web", "namespace": "n"},
            "spec": {"clusterIP": "10.43.0.7", "ports": [{"port": 80, "name": "http"}]}});
        let mut desired = DesiredState::default();
        desired.config_maps.insert(("n".into(), "cm".into()), Arc::new(skiff_json::from_value(map).unwrap()));
        desired.secrets.insert(("n".into(), "s".into()), Arc::new(skiff_json::from_value(secret).unwrap()));
        desired.services.insert(("n".into(), "my-web".into()), Arc::new(skiff_json::from_value(service).unwrap()));
        desired
    }

    #[test]
    fn only_config_maps_and_secrets_are_referenced_objects() {
        let variable = |source| json!({"name": "c", "env": [{"name": "A", "valueFrom": source}]});
        let cases = [
            (json!({"name": "c", "envFrom": [], "env": [{"name": "A", "value": "x"}]}), false),
            (variable(json!({"fieldRef": {"fieldPath": "metadata.name"}})), false),
            (variable(json!({"configMapKeyRef": {"name": "cm", "key": "a"}})), true),
            (variable(json!({"secretKeyRef": {"name": "s", "key": "pw", "optional": true}})), true),
            (json!({"name": "c", "envFrom": [{"secretRef": {"name": "s", "optional": true}}]}), true),
        ];

        for (container, expected) in cases {
            let container: Container = skiff_json::from_value(container).unwrap();
            assert_eq!(references_objects(&container), expected, "{container:?}");
        }
    }

    #[test]
    fn variables_are_resolved_from_every_source() {
        let check = |container: skiff_json::Value, expected: Result<&[(&str, &str)], &str>| {
            let pod: Pod = skiff_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"},
                "spec": {"containers": [container], "enableServiceLinks": false}}))
            .unwrap();
            let own = &pod.spec.as_ref().unwrap().containers[0];
            let actual = environment(&pod, own, &desired(), &DownwardContext::default(), NodeCapacity::default());

            match expected {
                Ok(pairs) => {
                    let pairs: Vec<_> =
                        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
                    assert_eq!(actual, Ok(pairs));
                }
                Err(part) => assert!(actual.as_ref().is_err_and(|error| error.contains(part)), "{actual:?}"),
            }
        };

        check(
            json!({"name": "c", "env": [{"name": "A", "value": "x"}, {"name": "B", "value": "$(A)$(NO)$$(A)"}]}),
            Ok(&[("A", "x"), ("B", "x$(NO)$(A)")]),
        );
        check(
            json!({"name": "c", "envFrom": [{"prefix": "P_", "configMapRef": {"name": "cm"}}], "env": [{"name": "P_a", "value": "over"}]}),
            Ok(&[("P_a", "over"), ("P_b", "2")]),
        );
        check(
            json!({"name": "c", "env": [{"name": "PW", "valueFrom": {"secretKeyRef": {"name": "s", "key": "pw"}}},
            {"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]}),
            Ok(&[("PW", "secret"), ("N", "p")]),
        );
        check(
            json!({"name": "c", "env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "no", "key": "a", "optional": true}}}]}),
            Ok(&[]),
        );
        check(
            json!({"name": "c", "env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "no", "key": "a"}}}]}),
            Err("configmap \"no\" not found"),
        );
        check(
            json!({"name": "c", "env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "cm", "key": "no"}}}]}),
            Err("couldn't find key no in ConfigMap n/cm"),
        );
        check(json!({"name": "c", "envFrom": [{"secretRef": {"name": "no"}}]}), Err("secret \"no\" not found"));
    }

    #[test]
    fn services_of_the_namespace_become_variables() {
        let desired = desired();
        let variables: Vec<_> = linked_services(&desired.services, "n", true).flat_map(service_variables).collect();
        let get = |name: &str| variables.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());

        assert_eq!(get("MY_WEB_SERVICE_HOST"), Some("10.43.0.7"));
        assert_eq!(get("MY_WEB_SERVICE_PORT_HTTP"), Some("80"));
        assert_eq!(get("MY_WEB_PORT_80_TCP"), Some("tcp://10.43.0.7:80"));
        assert!(linked_services(&desired.services, "other", true).next().is_none());
    }
}
