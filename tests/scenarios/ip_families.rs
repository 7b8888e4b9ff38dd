//! Tests dual-stack and IPv6-only clusters: pods, DNS, Services, policies, external access and `skiff doctor`.

use crate::busybox;
use crate::external::ExternalClient;
use crate::kubectl::Kubectl;
use crate::local::{Local, text, wait_until};
use anyhow::{Context as _, ensure};
use skiff_json::{Value, json};
use skiff_local::plan::address6;

/// A pod that serves its own addresses from the downward API.
fn pod(name: &str, node: &str) -> Value {
    let container = json!({
        "name": "c", "image": busybox::IMAGE, "command": ["sh", "-c", "echo I am $IPS >/tmp/index.html; exec httpd -f -p 80 -h /tmp"],
        "env": [{"name": "IPS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIPs"}}}],
        "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 10},
    });
    object("v1", "Pod", name, json!({"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}))
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
}

fn host(ip: &str) -> String {
    if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() }
}

pub fn dual() -> anyhow::Result<()> {
    cluster("dual", &["10.4", "fd00:4"])
}

pub fn ipv6() -> anyhow::Result<()> {
    cluster("ipv6", &["fd00:4"])
}

/// `prefixes` are the expected address prefixes of pods and Services.
fn cluster(families: &str, prefixes: &[&str]) -> anyhow::Result<()> {
    let local = Local::new(families)?;
    local.run(&["up", "--ip-family", families, "--dir", local.dir()])?;
    busybox::image(&local)?;
    let kubectl = Kubectl::newest(&local, "default")?;

    let service = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30099, "ipFamilyPolicy": "PreferDualStack",
        "selector": {"app": "web"}, "ports": [{"port": 81, "targetPort": 80, "nodePort": 30081}]});
    let backend = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 81}}}});
    let mut items = [
        pod("client", "a1"),
        pod("web", "a2"),
        object("v1", "Service", "web", service),
        object("networking.k8s.io/v1", "Ingress", "web", backend),
    ];
    items[1]["spec"]["dnsConfig"] = json!({"options": [{"name": "server-search"}]});
    kubectl.wait_for_output("get serviceaccount default", &["default"])?;
    kubectl.pipe("create -f -", &json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;

    let mut greedy = items[2].clone();
    greedy["metadata"]["name"] = "greedy".into();
    greedy["spec"]["healthCheckNodePort"] = 22.into();
    greedy["spec"]["ports"] = json!([{"port": 82}]);
    let rejection = text(&kubectl.output("create -f -", &greedy.to_string())?.stderr);
    ensure!(rejection.contains("not in the valid range"), "{rejection}");

    kubectl.run("wait --for=condition=Ready pods --all --timeout=60s")?;
    let of_pod = kubectl.run("get pod web -o jsonpath={.status.podIPs[*].ip}")?;
    let of_service = kubectl.run("get service web -o jsonpath={.spec.clusterIPs[*]}")?;
    let all: Vec<_> = of_pod.split(' ').chain(of_service.split(' ')).collect();
    ensure!(
        all.len() == 2 * prefixes.len()
            && all.iter().zip(prefixes.iter().cycle()).all(|(ip, prefix)| ip.starts_with(prefix)),
        "{all:?}"
    );

    let page = format!("I am {}", of_pod.replace(' ', ","));
    let endpoints: Vec<_> =
        of_pod.split(' ').map(host).chain(of_service.split(' ').map(|ip| host(ip) + ":81")).collect();
    let fetch = format!(
        "exec client -- sh -c 'for at in {}; do timeout 2 wget -qO- http://$at & done; wait'",
        endpoints.join(" ")
    );
    let wait_for_responses = |count: usize| kubectl.until(&fetch, |output| output.matches(&page).count() == count);
    wait_for_responses(endpoints.len())?;

    kubectl.expect_output("exec client -- nslookup web.default.svc.cluster.local", &all[prefixes.len()..])?;
    kubectl.run("exec client -- sh -c 'nc -w 10 $KUBERNETES_SERVICE_HOST 443 -e true'")?;
    kubectl.expect_output("get --raw /api/v1/namespaces/default/services/web:81/proxy/", &[&page])?;
    kubectl
        .wait_for_output("exec web -- sh -c 'cat /etc/resolv.conf; wget -qO- web.default:81'", &[".search.", &page])?;
    entry_points(&local, &page)?;

    let policy = json!({"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"friend": "yes"}}}]}]});
    kubectl.pipe("create -f -", &object("networking.k8s.io/v1", "NetworkPolicy", "friends", policy).to_string())?;
    wait_for_responses(0)?;
    kubectl.run("label pod client friend=yes")?;
    wait_for_responses(endpoints.len())?;
    kubectl.run("delete networkpolicy friends")?;
    doctor(&local, 2 * prefixes.len())?;
    pool_addresses(&kubectl, &page, prefixes.len())?;

    local.wait_until_quiet()
}

/// A Service gets pool addresses that one node announces. Another node takes over if it is lost.
fn pool_addresses(kubectl: &Kubectl<'_>, page: &str, families: usize) -> anyhow::Result<()> {
    let outside = ExternalClient::of(kubectl.local)?;
    let spec = json!({"type": "LoadBalancer", "loadBalancerClass": "skiff.dev/pool", "externalTrafficPolicy": "Local",
        "ipFamilyPolicy": "PreferDualStack", "selector": {"app": "web"}, "ports": [{"port": 22, "targetPort": 80}]});
    kubectl.pipe("create -f -", &object("v1", "Service", "own", spec).to_string())?;

    let ips = kubectl.until("get service own -o jsonpath={.status.loadBalancer.ingress[*].ip}", |output| {
        output.split_whitespace().count() == families
    })?;
    let wait_for_response = |what: &str, good: &dyn Fn(&str) -> bool| {
        ips.split(' ').map(|ip| format!("http://{}:22/", host(ip))).try_for_each(|url| {
            wait_until(&format!("{what} responds at {url}"), || {
                Ok(good(&outside.curl(&["--max-time", "1", "--noproxy", "*", &url])?))
            })
        })
    };
    wait_for_response("the pod of a2", &|output| output.contains(page))?;

    kubectl.run("label --overwrite pod client app=web")?;
    crate::kubectl::suspect_promptly(kubectl.local, "a2")?;
    kubectl.local.cluster()?.host.cut("a2", skiff_local::Direction::Both)?;
    wait_for_response("the pod of a1", &|output| output.contains("I am") && !output.contains(page))
}

/// Ingress, load balancer, node port and health check, over IPv6.
fn entry_points(local: &Local, page: &str) -> anyhow::Result<()> {
    let outside = ExternalClient::of(local)?;
    for (node, port, expected) in
        [(0, 80, page), (1, 81, page), (1, 30081, page), (1, 30099, "200 OK"), (0, 30099, "503 Service")]
    {
        let url = format!("http://[{}]:{port}/", address6(outside.nodes[node]));
        wait_until(&format!("{url} returns {expected}"), || {
            Ok(outside.curl(&["--include", "--noproxy", "*", &url])?.contains(expected))
        })?;
    }
    Ok(())
}

fn doctor(local: &Local, paths: usize) -> anyhow::Result<()> {
    // Findings about the host's disk are unrelated to the cluster.
    let wait_for_report = |good: &dyn Fn(&str, bool) -> bool| {
        wait_until("the doctor reports the network state", || {
            let output = local.skiff(&["doctor"])?;
            ensure!(good(&text(&output.stdout), output.status.success()), "{}", text(&output.stdout));
            Ok(true)
        })
    };
    wait_for_report(&|output, _| output.contains(&format!("2 nodes, {paths} paths")) && !output.contains("->"))?;

    let status = local.cluster()?.host.status()?;
    let a2 = status.nodes.iter().find(|node| node.name == "a2").context("the node a2")?;
    let a2 = std::fs::File::open(format!("/proc/{}/fd/{}", status.pid, a2.namespace_fd))?;

    // The return path is lost, in a way that the agent does not repair.
    let blackhole = |verb: &str| {
        let ip =
            || std::process::Command::new("ip").args(["-6", "rule", verb, "to", "fd00:42::/56", "blackhole"]).status();
        ensure!(skiff_netlink::netns::inside_file(&a2, ip)??.success());
        Ok(())
    };

    blackhole("add")?;
    wait_for_report(&|output, is_healthy| {
        !is_healthy
            && output.contains("a1 -> a2 (fd00:42:")
            && output.contains("the machine responds")
            && !output.contains("(10.42")
    })?;
    blackhole("delete")
}
