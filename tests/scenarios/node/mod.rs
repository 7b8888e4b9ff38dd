//! End-to-end tests of a single node with a dedicated disk, static pods and devices: normal use, process kills at any
//! instant, power loss and shutdown.

mod claims;
mod devices;
mod node_local;
mod records;
mod survival;
pub mod syncs;
mod volumes;

use crate::busybox;
use crate::local::{Local, SKIFF, block_on, wait_until};
use crate::pods::PODS;
use anyhow::{Context as _, ensure};
use skiff_json::{Value, json};
use skiff_local::NodeSpec;
use skiff_machine::local_cluster::LocalCluster;
use std::path::PathBuf;

const NAME: &str = "a2";
const NODE: &str = "/api/v1/nodes/a2";

struct Node {
    cluster: LocalCluster,
    local: Local,
}

pub fn all() -> anyhow::Result<()> {
    let local = Local::up("node", 1, 1)?;
    busybox::image(&local)?;
    let node = Node { cluster: local.cluster()?, local };
    let run = || {
        node.join()?;
        syncs::cut_at_each(&node).context("power cuts at syncs")?;
        survival::power_cuts(&node).context("power cuts")?;
        survival::kills(&node).context("kills")?;
        devices::plugin(&node).context("devices")?;
        claims::driver(&node).context("claims of devices")?;
        records::cut_at_each(&node).context("power cuts at the syncs of records")?;
        node_local::classes(&node).context("runtime classes")?;
        node_local::statics(&node).context("static pods")?;
        node_local::shutdown(&node).context("shutdown")
    };
    run().map_err(|error| anyhow::anyhow!("{error:#}\nAgent log:\n{}", node.read("a2.log")))?;

    node.local.wait_until_quiet()
}

impl Node {
    /// Joins the node, with its data on a file-backed disk. The disk is mounted in a namespace held by a sleeping
    /// process (the "machine"), which is recreated with a new boot ID if it is missing.
    fn join(&self) -> anyhow::Result<()> {
        for dir in ["cdi", "data", "manifests", "out"] {
            std::fs::create_dir(self.path(dir))?;
        }
        let output = std::process::Command::new("mkfs.ext4").arg("-q").arg(self.path("disk")).arg("64M").output()?;
        ensure!(output.status.success(), "mkfs.ext4: {output:?}");

        let script = r#"cd "$0"
            [ -e machine ] || unshare --mount sh -ec 'mount -o loop disk data
                cd /proc/sys/kernel/random; cat uuid >"$OLDPWD/boot"; mount --bind "$OLDPWD/boot" boot_id; cd "$OLDPWD"
                sleep 9999 & echo $! >machine'
            exec nsenter --mount --target "$(cat machine)" "$@""#;

        let host = &self.cluster.host;
        let dir = self.local.dir();
        self.local.file(syncs::SEEN, "")?;
        let test_binary = std::env::current_exe()?.display().to_string();
        let mut argv = [
            "sh",
            "-ec",
            script,
            dir,
            &test_binary,
            syncs::FLAG,
            dir,
            SKIFF,
            "agent",
            "--node-name",
            NAME,
            "--eviction-hard=",
        ]
        .map(String::from)
        .to_vec();
        argv.extend([
            format!("--server={}:6443", host.address("s1")?),
            format!("--node-ip={}", host.address(NAME)?),
            format!("--cgroup={}", host.cgroup(NAME)),
            format!("--data-dir={dir}/data"),
            format!("--pod-manifest-path={dir}/manifests"),
            format!("--cdi-spec-dir={dir}/cdi"),
            format!("--device-plugin-dir={dir}/plugins"),
        ]);

        let env = [("SKIFF_TOKEN".to_owned(), self.local.run(&["token", "create"])?.trim().to_owned())].into();
        host.spawn(NodeSpec { name: NAME.into(), argv, env, log: self.path("a2.log") })?;
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.local.dir.join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn machine(&self) -> anyhow::Result<i32> {
        self.cluster.host.outer_pid(self.read("machine").trim().parse()?)
    }

    /// The data directory, as seen from the host.
    fn data(&self) -> anyhow::Result<PathBuf> {
        Ok(format!("/proc/{}/root{}/data", self.machine()?, self.local.dir()).into())
    }

    /// A run-once pod on this node that tolerates the node's loss. It mounts the directory `out` at `/out`.
    fn pod(&self, name: &str, script: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "nodeName": NAME, "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "tolerations": [{"operator": "Exists"}],
            "volumes": [{"name": "out", "hostPath": {"path": self.path("out")}}],
            "containers": [{"name": "c", "image": busybox::IMAGE, "command": ["sh", "-c", script],
                "volumeMounts": [{"name": "out", "mountPath": "/out"}]}]}})
    }

    fn create(&self, pod: &Value) -> anyhow::Result<()> {
        request(self.cluster.api.post(PODS, pod)).map(drop)
    }

    fn delete(&self, path: &str) -> anyhow::Result<()> {
        request(self.cluster.api.delete(path, &json!({}))).map(drop)
    }

    fn until(&self, path: &str, good: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let mut last = Value::Null;
        let result = wait_until(&format!("{path} is as it should be"), || {
            last = request(self.cluster.api.get(path))?;
            Ok(good(&last))
        });
        result.with_context(|| last.get("status").unwrap_or(&last).to_string())?;
        Ok(last)
    }

    fn wait_for_text(&self, path: &str, part: &str) -> anyhow::Result<()> {
        self.until(path, |object| object.to_string().contains(part)).map(drop).with_context(|| format!("no {part:?}"))
    }

    fn phase(&self, name: &str, phase: &str) -> anyhow::Result<Value> {
        self.until(&format!("{PODS}/{name}"), |pod| pod["status"]["phase"] == phase)
    }

    /// Waits until a file in `/out` has exactly this content.
    fn wrote(&self, file: &str, expected: &str) -> anyhow::Result<()> {
        let content = || self.read(&format!("out/{file}"));
        wait_until(&format!("{file} holds {expected:?}"), || Ok(content() == expected)).with_context(content)
    }
}

/// Waits for the response to an API request.
fn request(request: impl Future<Output = skiff_client::Result<Value>>) -> anyhow::Result<Value> {
    block_on(async { Ok(request.await?) })
}
