//! Rotates the cluster CA under load. No client is locked out during the rotation, and nothing from the old CA is
//! accepted afterwards.

use crate::json::{is_ready, items};
use crate::local::{Local, block_on, text, until, wait_until};
use crate::pods;
use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use skiff_client::{Api, grpc};
use skiff_identity::{Ca, CertPair, ReloadableCert, SERVER_NAME, Subject};
use skiff_json::{Value, json};
use skiff_local::NodeSpec;
use skiff_machine::local_cluster::LocalCluster;
use skiff_proto::{fleet, store as peers};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A background client that sends requests periodically and reloads its kubeconfig each time, as an administrator would
/// at each step.
struct BackgroundClient {
    stop: Arc<AtomicBool>,
    task: std::thread::JoinHandle<(usize, Vec<String>)>,
}

impl BackgroundClient {
    fn begin(local: &Local) -> anyhow::Result<BackgroundClient> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let dir = local.dir.clone();
        let server = server_of(local)?;
        let task = std::thread::spawn(move || {
            let mut succeeded = 0;
            let mut failed = Vec::new();
            while !stopped.load(Ordering::Acquire) {
                let response =
                    block_on(async { Ok(admin(&dir, "s1", &server, "asking")?.get("/api/v1/nodes").await?) });
                match response {
                    Ok(_) => succeeded += 1,
                    Err(e) => failed.push(format!("{e:#}")),
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            (succeeded, failed)
        });
        Ok(BackgroundClient { stop, task })
    }

    fn end(self) -> anyhow::Result<usize> {
        self.stop.store(true, Ordering::Release);
        let (succeeded, failed) = self.task.join().map_err(|_| anyhow::anyhow!("the client panicked"))?;
        ensure!(failed.is_empty(), "of {} requests failed: {failed:?}", succeeded + failed.len());
        Ok(succeeded)
    }
}

fn yaml(path: &Path) -> anyhow::Result<Value> {
    Ok(serde_yaml::from_str(&std::fs::read_to_string(path)?)?)
}

/// The API server URL for this machine.
fn server_of(local: &Local) -> anyhow::Result<Value> {
    Ok(yaml(&local.dir.join("kubeconfig"))?["clusters"][0]["cluster"]["server"].clone())
}

/// Copies a server's current admin kubeconfig to `name`, for use from this machine.
fn kubeconfig(dir: &Path, server: &str, api: &Value, name: &str) -> anyhow::Result<PathBuf> {
    let mut config = yaml(&dir.join(server).join("server/admin.kubeconfig"))?;
    config["clusters"][0]["cluster"]["server"] = api.clone();
    let path = dir.join(name);
    std::fs::write(&path, config.to_string())?;
    Ok(path)
}

fn admin(dir: &Path, server: &str, api: &Value, name: &str) -> anyhow::Result<Api> {
    Api::from_kubeconfig(&kubeconfig(dir, server, api, name)?)
}

/// Reloads the admin kubeconfig from `s1`.
fn refresh(local: &Local) -> anyhow::Result<()> {
    kubeconfig(&local.dir, "s1", &server_of(local)?, "kubeconfig").map(drop)
}

fn ca_pair(dir: &Path, server: &str) -> anyhow::Result<CertPair> {
    let read = |file: &str| std::fs::read_to_string(dir.join(server).join("server").join(file));
    Ok(CertPair { certificate: read("ca.crt")?, key: read("ca.key")? })
}

fn encode(text: &str) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// An API client that trusts the CAs in `ca` and presents `identity`.
fn api_as(local: &Local, ca: &str, identity: &CertPair) -> anyhow::Result<Api> {
    let mut config = yaml(&local.dir.join("kubeconfig"))?;
    config["clusters"][0]["cluster"]["certificate-authority-data"] = encode(ca).into();
    config["users"][0]["user"] =
        json!({"client-certificate-data": encode(&identity.certificate), "client-key-data": encode(&identity.key)});
    Api::from_kubeconfig(local.file("other.kubeconfig", config.to_string())?.as_ref())
}

fn ready_nodes(nodes: &Value) -> usize {
    items(nodes).filter(|n| is_ready(n)).count()
}

/// Adds a machine that joins with a token, through `skiff server` or `skiff agent`.
fn add(local: &Local, cluster: &LocalCluster, name: &str, token: &str) -> anyhow::Result<()> {
    let address = cluster.host.address(name)?.to_string();
    let first = format!("{}:6443", cluster.host.address("s2")?);
    let data = local.dir.join(name).display().to_string();
    let cgroup = cluster.host.cgroup(name);
    let args = match name.starts_with('s') {
        true => vec!["server", "--name", name, "--advertise", &address, "--no-agent", "--join", &first],
        false => vec!["agent", "--server", &first, "--node-name", name, "--node-ip", &address, "--cgroup", &cgroup],
    };
    let args = args.into_iter().chain(["--data-dir", &data]);
    let argv = [crate::local::SKIFF].into_iter().chain(args).map(str::to_owned).collect();
    let env = BTreeMap::from([("SKIFF_TOKEN".to_owned(), token.to_owned())]);
    cluster.host.spawn(NodeSpec { name: name.to_owned(), argv, env, log: local.dir.join(format!("{name}.log")) })?;
    Ok(())
}

/// Whether the agent and peer ports accept a certificate. It is also called with a valid one as a control.
fn probe_internal_ports(local: &Local, ca: &str, identity: &CertPair) -> anyhow::Result<(bool, bool)> {
    use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
    let cluster = local.cluster()?;
    let api = format!("{}:6443", cluster.host.address("s2")?);
    let peer = format!("https://{}:2380", cluster.host.address("s2")?);
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(&identity.certificate, &identity.key))
        .domain_name(SERVER_NAME);
    let ca = ca.to_owned();
    let identity = identity.clone();
    cluster.host.run_in("s1", move || {
        block_on(async {
            let channel = grpc::channel(&api, &ca, Some(&ReloadableCert::new(identity)?))?;
            let by_grpc = grpc::client(channel).images(fleet::ImageRequest::default()).await.is_ok();
            let channel = Endpoint::from_shared(peer)?.tls_config(tls)?.connect_lazy();
            let by_peer =
                peers::peer_client::PeerClient::new(channel).leases(peers::LeasesRequest::default()).await.is_ok();
            Ok((by_grpc, by_peer))
        })
    })?
}

/// A service account file of the pod `steady`, as its process sees it.
fn mounted(file: &str) -> anyhow::Result<String> {
    let process = pods::processes("steady").into_iter().next().context("the pod runs")?;
    let path = format!("/proc/{process}/root/var/run/secrets/kubernetes.io/serviceaccount/{file}");
    std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))
}

pub fn rotation() -> anyhow::Result<()> {
    let local = Local::up("authority", 3, 2)?;
    crate::busybox::image(&local)?;
    let cluster = local.cluster()?;
    let old = Ca::load(ca_pair(&local.dir, "s1")?)?;
    let old_token = local.run(&["token", "create"])?.trim().to_owned();
    wait_until("s1 has written its kubeconfig", || Ok(local.dir.join("s1/server/admin.kubeconfig").exists()))?;
    let before = kubeconfig(&local.dir, "s1", &server_of(&local)?, "before.kubeconfig")?;
    let stale = before.to_str().context("a plain path")?;
    block_on(pods::start(&cluster.api, &pods::web("steady", "a1")))?;
    // A step waits for the node's heartbeats, but its stream for exec calls reconnects independently.
    let check_exec = || local.until(&["exec", "steady", "--", "true"], |_| true).map(drop);

    ensure!(local.run(&["ca", "status"])?.contains("no CA rotation"));
    for step in ["--issue", "--finish"] {
        let error = local.expect_failure(&["ca", "rotate", step])?;
        ensure!(error.contains("no CA rotation was started"), "{step}: {error}");
    }

    let client = BackgroundClient::begin(&local)?;

    // The rotation waits for an unresponsive node, names it, and does not advance until it responds.
    cluster.host.kill("a2", Signal::SIGSTOP)?;
    let error = local.expect_failure(&["ca", "rotate", "--timeout", "5"])?;
    ensure!(error.contains("node a2") && !error.contains("node a1 "), "{error}");
    wait_until("s1's kubeconfig trusts both", || {
        refresh(&local)?;
        Ok(skiff_identity::split_certificates(&local.cluster()?.api.ca).len() == 2)
    })?;
    for step in ["--issue", "--finish"] {
        let error = local.expect_failure(&["ca", "rotate", step])?;
        ensure!(error.contains("node a2") || error.contains("does not follow"), "{step}: {error}");
    }
    cluster.host.kill("a2", Signal::SIGCONT)?;

    // A server that crashes mid-rotation resumes it.
    let cluster = local.cluster()?;
    let leader = block_on(cluster.leader())?;
    let follower = ["s2", "s3"].into_iter().find(|s| *s != leader).context("a follower")?;
    cluster.host.restart(follower)?;

    let output = local.run(&["ca", "rotate"])?;
    ensure!(output.contains("next:") && output.contains("--issue"), "{output}");
    check_exec()?;

    let rejection = local.expect_failure(&["ca", "rotate", "--issue", "--kubeconfig", stale])?;
    ensure!(rejection.contains("does not trust both CAs yet"), "{rejection}");
    let both = kubeconfig(&local.dir, "s1", &server_of(&local)?, "both.kubeconfig")?;
    let output = local.run(&["ca", "rotate", "--issue"])?;
    ensure!(output.contains("next:") && output.contains("--finish"), "{output}");
    check_exec()?;
    cluster.host.restart(follower)?;
    cluster.host.restart("a1")?;

    let new = Ca::load(ca_pair(&local.dir, "s1")?)?;
    ensure!(new.certificate() != old.certificate());
    for node in ["a1", "a2"] {
        let certificate = std::fs::read_to_string(local.dir.join(node).join("agent/node.crt"))?;
        ensure!(
            skiff_identity::issuer_hash(&certificate) == new.hash().ok(),
            "{node} shows a certificate of the old one"
        );
    }

    let rejection =
        local.expect_failure(&["ca", "rotate", "--finish", "--kubeconfig", both.to_str().context("a plain path")?])?;
    ensure!(rejection.contains("is from the old CA"), "{rejection}");
    refresh(&local)?;
    wait_until("the last step is taken", || {
        // The restarted node may not have reported yet.
        Ok(local.skiff(&["ca", "rotate", "--finish"])?.status.success())
    })?;

    let succeeded = client.end()?;
    ensure!(succeeded >= 20, "only {succeeded} requests were made");
    refresh(&local)?;
    check_exec()?;

    check_after_rotation(&local, (&old, &new), &before, &old_token)?;

    local.wait_until_quiet()
}

/// Checks that the old CA is rejected everywhere and that everything works with the new one.
fn check_after_rotation(local: &Local, (old, new): (&Ca, &Ca), before: &Path, old_token: &str) -> anyhow::Result<()> {
    let cluster = local.cluster()?;
    ensure!(cluster.api.ca == new.certificate(), "the new kubeconfig trusts the new one alone");
    for server in ["s1", "s2", "s3"] {
        ensure!(ca_pair(&local.dir, server)?.certificate == new.certificate(), "{server} keeps the new one alone");
    }

    let config = yaml(before)?;
    let decode = |pointer: &str| {
        use base64::Engine as _;
        let text = config.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        Ok::<_, anyhow::Error>(String::from_utf8(base64::engine::general_purpose::STANDARD.decode(text)?)?)
    };
    let user = "/users/0/user/client";
    let old_identity = CertPair {
        certificate: decode(&format!("{user}-certificate-data"))?,
        key: decode(&format!("{user}-key-data"))?,
    };
    let masters = Subject::User { name: "kubernetes-admin".into(), group: Some("system:masters".into()) };

    block_on(async {
        for (what, identity, is_valid) in [
            ("the old kubeconfig's certificate", &old_identity, false),
            ("one that is forged with the old key", &old.issue(&masters)?, false),
            ("one from the new CA", &new.issue(&masters)?, true),
        ] {
            let response = api_as(local, new.certificate(), identity)?.get("/api/v1/nodes").await;
            ensure!(response.is_ok() == is_valid, "{what}: {response:?}");
        }
        anyhow::Ok(())
    })?;

    let server = Subject::Server { name: "s1".into(), names: vec![], addresses: vec![] };
    let key = std::fs::read_to_string(local.dir.join("s1/server/server.key"))?;
    let forged = old.issue_for(&server, &key)?;
    ensure!(probe_internal_ports(local, new.certificate(), &forged)? == (false, false), "by gRPC or on the peer port");
    ensure!(
        probe_internal_ports(local, new.certificate(), &new.issue_for(&server, &key)?)? == (true, true),
        "the question is good"
    );

    // A pod reaches the API with its mounted credentials.
    wait_until("the pod's ca.crt is the new one", || Ok(mounted("ca.crt")? == new.certificate()))?;
    let mut config = yaml(&local.dir.join("kubeconfig"))?;
    config["clusters"][0]["cluster"]["certificate-authority-data"] = encode(&mounted("ca.crt")?).into();
    config["users"][0]["user"] = json!({"token": mounted("token")?});
    let pod = Api::from_kubeconfig(local.file("pod.kubeconfig", config.to_string())?.as_ref())?;
    block_on(async { Ok(pod.get("/apis").await.map(drop)?) }).context("as the pod")?;

    // Restart everything with the original arguments, whose tokens name the old CA.
    for name in ["a1", "a2", "s3", "s2", "s1"] {
        cluster.host.restart(name)?;
        wait_until(&format!("{name} is back"), || match name.starts_with('s') {
            true => cluster.has(name, "/api/v1/namespaces/default"),
            false => block_on(async { Ok(is_ready(&cluster.api.get(&format!("/api/v1/nodes/{name}")).await?)) }),
        })?;
    }

    // New machines can join.
    add(local, &cluster, "a8", old_token)?;
    wait_until("the old token is rejected with a reason", || {
        let log = std::fs::read(local.dir.join("a8.log")).unwrap_or_default();
        Ok(text(&log).contains("another cluster than the token"))
    })?;
    let token = |args: &[&str]| anyhow::Ok(local.run(&[&["token", "create"], args].concat())?.trim().to_owned());

    add(local, &cluster, "a3", &token(&[])?)?;
    add(local, &cluster, "s4", &token(&["--server"])?)?;
    block_on(until("three nodes are Ready", || async {
        Ok(ready_nodes(&cluster.api.get("/api/v1/nodes").await?) == 3)
    }))?;
    wait_until("s4 is a member", || Ok(local.run(&["member", "ls"])?.contains("s4")))?;
    wait_until("s4 serves", || cluster.has("s4", "/api/v1/namespaces/default"))?;

    // New and restarted members report their CA state independently of serving or being Ready.
    local.until(&["ca", "status"], |output| output.contains("has replaced") && !output.contains("waiting")).map(drop)
}
