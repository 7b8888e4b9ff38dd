//! The `Available` condition of an APIService, and the checks that need no network call.

use super::service::ServiceBackend;
use jiff::Timestamp;
use skiff_json::{Value, json};
use skiff_types::meta;

/// The availability of an APIService.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Availability {
    pub is_available: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Availability {
    /// The discovery check succeeded.
    pub fn passed() -> Availability {
        Availability { is_available: true, reason: "Passed", message: "all checks passed".into() }
    }

    /// The discovery check failed.
    pub fn discovery_failed(message: impl Into<String>) -> Availability {
        Availability { is_available: false, reason: "FailedDiscoveryCheck", message: message.into() }
    }
}

/// The availability of a group that this server serves.
pub fn local() -> Availability {
    Availability { is_available: true, reason: "Local", message: "The API server itself serves this version".into() }
}

/// Checks the Service and its EndpointSlices. `None` means that the backend may be available and should be probed.
pub fn check_endpoints(backend: &ServiceBackend, service: Option<&Value>, slices: &[Value]) -> Option<Availability> {
    let ServiceBackend { namespace, name, port } = backend;
    let unavailable = |reason, message| Some(Availability { is_available: false, reason, message });
    let Some(service) = service else {
        return unavailable("ServiceNotFound", format!("service/{name} in {namespace:?} is not present"));
    };

    // Other Service types may have no endpoints.
    if meta::str_at(service, &["spec", "type"]) != "ClusterIP" {
        return None;
    }
    let Some(service_port) = meta::list_at(service, &["spec", "ports"]).iter().find(|entry| entry["port"] == *port)
    else {
        return unavailable("ServicePortError", format!("the Service {name} in {namespace:?} has no port {port}"));
    };

    if slices.is_empty() {
        return unavailable("EndpointsNotFound", format!("the Service {name} in {namespace:?} has no EndpointSlice"));
    }

    let port_name = meta::str_at(service_port, &["name"]);
    let is_ready = |slice: &Value| {
        meta::list_at(slice, &["endpoints"]).iter().any(|endpoint| endpoint["conditions"]["ready"] != false)
            && meta::list_at(slice, &["ports"]).iter().any(|port| meta::str_at(port, &["name"]) == port_name)
    };
    if !slices.iter().any(is_ready) {
        let message = format!("the Service {name} in {namespace:?} has no endpoint for the port {port_name:?}");
        return unavailable("MissingEndpoints", message);
    }

    None
}

/// The APIService's new status, or `None` if it is unchanged.
pub fn updated_status(object: &Value, availability: &Availability, now: Timestamp) -> Option<Value> {
    let state = if availability.is_available { "True" } else { "False" };
    let conditions = meta::list_at(object, &["status", "conditions"]);
    let previous = conditions.iter().find(|condition| condition["type"] == "Available");
    let is_unchanged = previous.is_some_and(|previous| {
        previous["status"] == state
            && previous["reason"] == availability.reason
            && previous["message"] == availability.message
    });
    if is_unchanged {
        return None;
    }

    let transition_time =
        previous.filter(|previous| previous["status"] == state).map(|previous| previous["lastTransitionTime"].clone());
    let condition = json!({
        "type": "Available", "status": state,
        "lastTransitionTime": transition_time.unwrap_or_else(|| json!(meta::format_time(now))),
        "reason": availability.reason, "message": availability.message,
    });

    let others = conditions.iter().filter(|condition| condition["type"] != "Available").cloned();
    Some(json!({"conditions": others.chain([condition]).collect::<Vec<_>>()}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_why_backend_is_unavailable() {
        let backend = ServiceBackend { namespace: "shop".into(), name: "api".into(), port: 443 };
        let service =
            |kind: &str, port: u16| json!({"spec": {"type": kind, "ports": [{"name": "https", "port": port}]}});
        let slice = |ready: bool, port: &str| json!({"ports": [{"name": port, "port": 8443}], "endpoints": [{"conditions": {"ready": ready}}]});

        let check = |service: Option<Value>, slices: &[Value], expected: Option<(&str, &str)>| {
            let found = check_endpoints(&backend, service.as_ref(), slices);
            let found = found.as_ref().map(|availability| (availability.reason, availability.message.as_str()));
            assert_eq!(found, expected);
        };

        check(None, &[], Some(("ServiceNotFound", "service/api in \"shop\" is not present")));
        check(
            Some(service("ClusterIP", 80)),
            &[slice(true, "https")],
            Some(("ServicePortError", "the Service api in \"shop\" has no port 443")),
        );
        check(
            Some(service("ClusterIP", 443)),
            &[],
            Some(("EndpointsNotFound", "the Service api in \"shop\" has no EndpointSlice")),
        );

        let missing = Some(("MissingEndpoints", "the Service api in \"shop\" has no endpoint for the port \"https\""));
        check(Some(service("ClusterIP", 443)), &[slice(false, "https"), slice(true, "other")], missing);
        check(Some(service("ClusterIP", 443)), &[slice(true, "https")], None);
        check(Some(service("ExternalName", 80)), &[], None);
    }

    #[test]
    fn a_condition_is_written_when_it_changes() {
        let at = |second: i64| Timestamp::from_second(second).expect("a time");
        let mut object = json!({});
        object["status"] = updated_status(&object, &Availability::discovery_failed("no"), at(1))
            .expect("the first condition is written");

        assert_eq!(updated_status(&object, &Availability::discovery_failed("no"), at(2)), None);
        object["status"] = updated_status(&object, &Availability::discovery_failed("still no"), at(3))
            .expect("a new message is written");
        let transition_time = |object: &Value| object["status"]["conditions"][0]["lastTransitionTime"].clone();
        assert_eq!(transition_time(&object), "1970-01-01T00:00:01Z", "the status has not changed");

        object["status"] = updated_status(&object, &Availability::passed(), at(4)).expect("the service is available");
        assert_eq!(transition_time(&object), "1970-01-01T00:00:04Z");
        assert_eq!(object["status"]["conditions"].as_array().map(Vec::len), Some(1));
    }
}
