//! A Gateway with every kind of listener and route (`gateways.yaml`), from the definitions' coming to their going.

use super::ingresses::{certificate, echo};
use super::{Outside, acme, apply, begin, extended};
use crate::kubectl::Kubectl;
use crate::local::{Local, text};
use crate::pods;
use anyhow::ensure;
use serde_json::json;
use skiff_netlink::netns;
use std::process::Command;

pub fn is_here() -> bool {
    let here = ["pebble", "h2load"].iter().all(|name| std::path::Path::new("/usr/bin").join(name).exists());
    if !here {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the scenarios need pebble and nghttp2-client");
        eprintln!("ignored: the scenario of Gateways needs the packages pebble and nghttp2-client");
    }
    here
}

pub fn all(local: &Local) -> anyhow::Result<()> {
    let (kubectl, outside) = (begin(local, "gateways")?, Outside::of(local)?);
    let outcome = served(&kubectl, &outside);
    // Also after a failure: other scenarios want these ports.
    let kinds = "gateways gatewayclasses listenersets httproutes grpcroutes tlsroutes tcproutes udproutes referencegrants backendtlspolicies";
    let kinds = kinds.split(' ').map(|kind| format!("{kind}.gateway.networking.k8s.io")).collect::<Vec<_>>().join(" ");
    let removed = kubectl.run(&format!("delete crd {kinds}"));
    let closed =
        outside.will_hear("https://web.example/", &["--connect-to", &format!("::{}:7007", outside.nodes[0])], "(7)");
    kubectl.run("delete namespace gateways")?;
    outcome.and(removed).and(closed)?;
    outside.will_hear("http://web.example/", &[], "(7)")
}

fn served(kubectl: &Kubectl<'_>, outside: &Outside) -> anyhow::Result<()> {
    echo(kubectl)?;
    let mut store = pods::deployment("store", 1);
    let container = &mut store["spec"]["template"]["spec"]["containers"][0];
    let command = [
        "/skiff",
        "store",
        "serve",
        "--insecure",
        "--advertise-client=http://store",
        "--data-dir=/data",
        "--listen-client=0.0.0.0:8080",
    ];
    *container = json!({"name": "c", "image": container["image"], "command": command});
    apply(kubectl, &json!({"apiVersion": "v1", "kind": "List", "items": [store, pods::service("store")]}))?;
    // A file or folder with upstream's definitions, for who has them.
    if let Ok(others) = std::env::var("SKIFF_GATEWAY_CRDS") {
        kubectl.run(&format!("apply --server-side -f {others}"))?;
    }
    kubectl.local.run(&["gateway", "install"])?;
    ensure!(!kubectl.local.run(&["gateway", "install"])?.contains("created"), "something was made twice");
    // As a backup is played back: kubectl itself checks a List, by the published schemas.
    let backup =
        kubectl.run("get crd httproutes.gateway.networking.k8s.io gateways.gateway.networking.k8s.io -o json")?;
    kubectl.pipe("create --dry-run=client -f -", &backup)?;
    kubectl.will_say("get gatewayclass skiff", &["skiff.dev/gateway", "True"])?;
    kubectl.pipe("apply -f -", include_str!("gateways.yaml"))?;
    http(outside)?;
    let trusted = certificate(kubectl, "web.example")?;
    outside.will_hear("https://web.example/", &["--cacert", &trusted], "\"pod\"")?;
    outside.will_hear("https://web.example/", &["-k", "-i", "-H", "Host: api.example"], "HTTP/2 421")?;
    let listeners =
        "{range .status.listeners[*]}{.name}={.attachedRoutes},{.conditions[0].reason},{.conditions[1].status} {end}";
    let addresses = format!("{} {}", outside.nodes[0], outside.nodes[1]);
    let expect = "http=2,Accepted,True https=1,Accepted,True through=1,Accepted,True tcp=1,Accepted,True thief=0,PortUnavailable,False";
    kubectl.will_say(
        &format!("get gateway main -o 'jsonpath={listeners}{{.status.addresses[*].value}}'"),
        &[expect, &addresses],
    )?;
    kubectl.will_say("get httproute web -o yaml", &["reason: Accepted", "reason: BackendNotFound"])?;
    others(kubectl, outside)?;
    extended::all(kubectl, outside)?;
    load(outside)?;
    acme::certificates(kubectl, outside)
}

fn http(outside: &Outside) -> anyhow::Result<()> {
    outside.will_hear("http://web.example/old/x?q=r", &[], "\"pod\"")?;
    let put = ["-i", "-X", "PUT", "-H", "X-Old: 1"];
    outside.will_hear("http://web.example/old/x?q=r", &put, "PUT /new/x?q=r HTTP/1.1")?;
    let said = outside.ask(outside.nodes[0], "http://web.example/old/x?q=r", &put)?;
    let parts = ["|host: inner.example", "|accept: set|accept: added", "x-back: added"];
    ensure!(parts.iter().all(|part| said.contains(part)) && !said.contains("x-old") && !said.contains("*/*"), "{said}");
    let said = outside.ask(outside.nodes[0], "http://web.example/[1-20]", &[])?;
    ensure!(!said.contains("GET /"), "who weighs nothing was asked: {said}");
    for (url, part) in [
        ("http://web.example/both", "\"pod\""),
        ("http://web.example/both", "GET /both"),
        ("http://web.example/away?q", "=302 https://web.example/there?q"),
        ("http://web.example/lost", "=500"),
        ("http://other.example/", "=404"),
    ] {
        outside.will_hear(url, &["-w", "=%{http_code} %{redirect_url}"], part)?;
    }
    Ok(())
}

/// gRPC to a store, TCP as it is, and TLS that the cluster's API ends, for as long as its namespace allows that.
fn others(kubectl: &Kubectl<'_>, outside: &Outside) -> anyhow::Result<()> {
    let empty = format!("@{}", kubectl.local.file("empty.grpc", [0; 5])?);
    let call = ["-i", "--http2-prior-knowledge", "-H", "content-type: application/grpc", "--data-binary", &empty];
    outside.will_hear("http://store.example/etcdserverpb.Maintenance/Status", &call, "grpc-status: 0")?;
    outside.will_hear("http://store.example/etcdserverpb.Maintenance/Hash", &[], "there is no rule")?;
    outside.will_hear(&format!("http://{}:7007/", outside.nodes[1]), &["-H", "X-Real-IP: own"], "|X-Real-IP: own")?;
    kubectl.will_say("get tlsroute api -o yaml", &["RefNotPermitted"])?;
    let owner = Kubectl::newest(kubectl.local, "default")?;
    let grant = json!({"apiVersion": "gateway.networking.k8s.io/v1beta1", "kind": "ReferenceGrant", "metadata": {"name": "api"},
        "spec": {"from": [{"group": "gateway.networking.k8s.io", "kind": "TLSRoute", "namespace": "gateways"}], "to": [{"group": "", "kind": "Service"}]}});
    apply(&owner, &grant)?;
    outside.will_hear("https://api.example/version", &["-k"], "gitVersion")?;
    owner.run("delete referencegrant api")?;
    outside.will_hear("https://api.example/version", &["-k"], "(35)")
}

fn load(outside: &Outside) -> anyhow::Result<()> {
    for version in ["--h1", "-m8"] {
        let mut h2load = Command::new("h2load");
        h2load.args([
            version,
            "-n200",
            "-c4",
            "-T60",
            &format!("--connect-to={}:443", outside.nodes[0]),
            "https://web.example/",
        ]);
        let said = text(&netns::inside_file(&outside.network, || h2load.output())??.stdout);
        ensure!(said.contains("status codes: 200 2xx"), "{said}");
    }
    Ok(())
}
