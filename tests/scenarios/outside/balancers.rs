//! Services of the type `LoadBalancer`, at the nodes' own addresses.

use super::{Outside, apply, begin};
use crate::local::{Local, wait_until};
use crate::pods;
use anyhow::ensure;
use serde_json::{Value, json};

fn service(name: &str, port: u16, more: Value) -> Value {
    let mut service = pods::service("web");
    service["metadata"]["name"] = name.into();
    service["spec"]["type"] = "LoadBalancer".into();
    service["spec"]["ports"][0]["port"] = port.into();
    more.as_object().into_iter().flatten().for_each(|(field, value)| service["spec"][field] = value.clone());
    service
}

pub fn all(local: &Local) -> anyhow::Result<()> {
    let kubectl = begin(local, "balancers")?;
    let outside = Outside::of(local)?;
    let addresses: Vec<_> = outside.nodes.iter().map(ToString::to_string).collect();
    let addresses = addresses.join(",");
    let url = |port: u16| format!("http://{}:{port}/", outside.nodes[0]);
    let answers = |port: u16| Ok(outside.curl(&["--max-time", "1", &url(port)])?.contains("\"pod\""));

    apply(&kubectl, &service("first", 8088, json!({"allocateLoadBalancerNodePorts": false})))?;
    kubectl.will_say("get service first", &[&addresses, "8088/TCP"])?;
    for node in &outside.nodes {
        wait_until(&format!("the Service answers at {node}"), || {
            Ok(outside.curl(&[&format!("http://{node}:8088/")])?.contains("\"pod\""))
        })?;
    }
    // The second one that wants the port waits, and says for whom.
    apply(&kubectl, &service("second", 8088, json!({})))?;
    kubectl.will_say("describe service second", &["PortTaken", "taken by the Service balancers/first"])?;
    kubectl.says("get service second", &["<pending>"])?;
    // Logins are nobody's to take.
    apply(&kubectl, &service("logins", 22, json!({})))?;
    kubectl.will_say("describe service logins", &["PortTaken", "the nodes' own logins"])?;
    // One of another class is somebody else's.
    apply(&kubectl, &service("foreign", 8089, json!({"loadBalancerClass": "example.com/other"})))?;

    kubectl.run("delete service first")?;
    kubectl.will_say("get service second", &[&addresses])?;
    wait_until("the second answers now", || answers(8088))?;
    kubectl.says("get service foreign", &["<pending>"])?;

    let ranges =
        |range: String| format!(r#"patch service second -p '{{"spec":{{"loadBalancerSourceRanges":["{range}"]}}}}'"#);
    kubectl.run(&ranges("198.51.100.0/24".into()))?;
    wait_until("others may not come", || Ok(!answers(8088)?))?;
    kubectl.run(&ranges(format!("{}/32", outside.address)))?;
    wait_until("who may come does", || answers(8088))?;

    local_policy(&kubectl, &outside)?;
    kubectl.run("delete namespace balancers").map(drop)
}

/// Only nodes with a pod are named where clients are to be seen.
fn local_policy(kubectl: &crate::kubectl::Kubectl<'_>, outside: &Outside) -> anyhow::Result<()> {
    let only = r#"{"spec":{"replicas":1,"template":{"spec":{"nodeSelector":{"kubernetes.io/hostname":"a2"}}}}}"#;
    kubectl.run(&format!("patch deployment web -p '{only}'"))?;
    kubectl.says("rollout status deployment/web --timeout=60s", &["successfully"])?;
    apply(kubectl, &service("seen", 8090, json!({"externalTrafficPolicy": "Local"})))?;
    let said = kubectl.until("get service seen -o 'jsonpath={.status.loadBalancer.ingress[*].ip}'", |said| {
        said == outside.nodes[1].to_string()
    })?;
    ensure!(!said.contains(&outside.nodes[0].to_string()), "{said}");
    wait_until("it answers where its pod is", || {
        Ok(outside.curl(&[&format!("http://{}:8090/", outside.nodes[1])])?.contains("\"pod\""))
    })
}
