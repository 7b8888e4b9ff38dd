//! Whether somebody answers for a group: what can be seen without asking, and what is written of it.

use super::service::Behind;
use crate::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

/// What is found of an APIService.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub is_available: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Verdict {
    /// It answered as it should.
    pub fn passed() -> Verdict {
        Verdict { is_available: true, reason: "Passed", message: "all checks passed".into() }
    }

    /// It was asked which resources it has, and that failed.
    pub fn unanswered(why: impl Into<String>) -> Verdict {
        Verdict { is_available: false, reason: "FailedDiscoveryCheck", message: why.into() }
    }
}

/// Of a group that this server answers itself.
pub fn local() -> Verdict {
    Verdict { is_available: true, reason: "Local", message: "Local APIServices are always available".into() }
}

/// Why nobody can answer behind the Service, as far as it and its EndpointSlices tell; None when it is worth to ask.
pub fn missing(behind: &Behind, service: Option<&Value>, slices: &[Value]) -> Option<Verdict> {
    let Behind { namespace, name, port } = behind;
    let no = |reason, message| Some(Verdict { is_available: false, reason, message });
    let Some(service) = service else {
        return no("ServiceNotFound", format!("service/{name} in {namespace:?} is not present"));
    };
    // What another type leads to may have no endpoints here.
    if meta::str_at(service, &["spec", "type"]) != "ClusterIP" {
        return None;
    }
    let Some(found) = meta::list_at(service, &["spec", "ports"]).iter().find(|p| p["port"] == *port) else {
        return no("ServicePortError", format!("service/{name} in {namespace:?} is not listening on port {port}"));
    };
    if slices.is_empty() {
        return no("EndpointsNotFound", format!("cannot find endpointslices for service/{name} in {namespace:?}"));
    }
    let port_name = meta::str_at(found, &["name"]);
    let is_ready = |slice: &Value| {
        meta::list_at(slice, &["endpoints"]).iter().any(|endpoint| endpoint["conditions"]["ready"] != false)
            && meta::list_at(slice, &["ports"]).iter().any(|port| meta::str_at(port, &["name"]) == port_name)
    };
    if !slices.iter().any(is_ready) {
        let message = format!(
            "endpointslices for service/{name} in {namespace:?} have no addresses with port name {port_name:?}"
        );
        return no("MissingEndpoints", message);
    }
    None
}

/// The status that an APIService should have, if that is not what it has.
pub fn judged(object: &Value, verdict: &Verdict, now: Timestamp) -> Option<Value> {
    let state = if verdict.is_available { "True" } else { "False" };
    let all = meta::list_at(object, &["status", "conditions"]);
    let before = all.iter().find(|condition| condition["type"] == "Available");
    if before.is_some_and(|b| b["status"] == state && b["reason"] == verdict.reason && b["message"] == verdict.message)
    {
        return None;
    }
    let since = before.filter(|before| before["status"] == state).map(|before| before["lastTransitionTime"].clone());
    let condition = json!({
        "type": "Available", "status": state,
        "lastTransitionTime": since.unwrap_or_else(|| json!(meta::format_time(now))),
        "reason": verdict.reason, "message": verdict.message,
    });
    let others = all.iter().filter(|condition| condition["type"] != "Available").cloned();
    Some(json!({"conditions": others.chain([condition]).collect::<Vec<_>>()}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn why_nobody_can_answer() {
        let behind = Behind { namespace: "shop".into(), name: "api".into(), port: 443 };
        let service =
            |kind: &str, port: u16| json!({"spec": {"type": kind, "ports": [{"name": "https", "port": port}]}});
        let slice = |ready: bool, port: &str| json!({"ports": [{"name": port, "port": 8443}], "endpoints": [{"conditions": {"ready": ready}}]});
        let check = |service: Option<Value>, slices: &[Value], expect: Option<(&str, &str)>| {
            let found = missing(&behind, service.as_ref(), slices);
            let found = found.as_ref().map(|verdict| (verdict.reason, verdict.message.as_str()));
            assert_eq!(found, expect);
        };
        check(None, &[], Some(("ServiceNotFound", "service/api in \"shop\" is not present")));
        check(
            Some(service("ClusterIP", 80)),
            &[slice(true, "https")],
            Some(("ServicePortError", "service/api in \"shop\" is not listening on port 443")),
        );
        check(
            Some(service("ClusterIP", 443)),
            &[],
            Some(("EndpointsNotFound", "cannot find endpointslices for service/api in \"shop\"")),
        );
        let missing = Some((
            "MissingEndpoints",
            "endpointslices for service/api in \"shop\" have no addresses with port name \"https\"",
        ));
        check(Some(service("ClusterIP", 443)), &[slice(false, "https"), slice(true, "other")], missing);
        check(Some(service("ClusterIP", 443)), &[slice(true, "https")], None);
        check(Some(service("ExternalName", 80)), &[], None);
    }

    #[test]
    fn a_condition_is_written_when_it_changes() {
        let at = |second: i64| Timestamp::from_second(second).expect("a time");
        let mut object = json!({});
        object["status"] = judged(&object, &Verdict::unanswered("no"), at(1)).expect("the first word");
        assert_eq!(judged(&object, &Verdict::unanswered("no"), at(2)), None);
        object["status"] = judged(&object, &Verdict::unanswered("still no"), at(3)).expect("another reason");
        let since = |object: &Value| object["status"]["conditions"][0]["lastTransitionTime"].clone();
        assert_eq!(since(&object), "1970-01-01T00:00:01Z", "it is as unavailable as before");
        object["status"] = judged(&object, &Verdict::passed(), at(4)).expect("it answers");
        assert_eq!(since(&object), "1970-01-01T00:00:04Z");
        assert_eq!(object["status"]["conditions"].as_array().map(Vec::len), Some(1));
    }
}
