//! Nodes that run short of something: what nobody uses goes first, then who took most of it, and nobody else.

use crate::busybox;
use crate::kubectl::Kubectl;
use crate::local::{Local, SKIFF};
use crate::workloads::IMAGE;
use anyhow::ensure;
use skiff_local::NodeSpec;

/// An image that a pod has used once, and that has its weight.
const ONCE: &str = "scenarios.local/once:1";
const ONCE_BYTES: usize = 14 << 20;
/// Long enough to look at a node while it says that it is under pressure.
const TRANSITION: &str = "--eviction-pressure-transition-period=15s";

/// A kubelet's.
const THRESHOLDS: &str = "--eviction-hard=nodefs.available<10%,imagefs.available<15%";

/// Adds a node whose data lie in 96 MiB of memory, in a mount namespace of its own: both end with the node.
fn join(local: &Local, name: &str, options: &[&str]) -> anyhow::Result<()> {
    let (cluster, data) = (local.cluster()?, local.dir.join(name));
    std::fs::create_dir_all(&data)?;
    let (data, server) = (data.display().to_string(), format!("{}:6443", cluster.host.address("s1")?));
    let (address, cgroup) = (cluster.host.address(name)?.to_string(), cluster.host.cgroup(name));
    let script = "mount -t tmpfs -o size=96m small \"$0\" && exec \"$@\"";
    let agent = [SKIFF, "agent", "--server", &server, "--node-name", name, "--node-ip", &address];
    let argv =
        [&["unshare", "--mount", "sh", "-c", script, &data], &agent[..], &["--data-dir", &data, "--cgroup", &cgroup]];
    let argv = argv.concat().into_iter().chain(options.iter().copied()).map(str::to_owned).collect();
    let token = local.run(&["token", "create"])?.trim().to_owned();
    let (env, log) = ([("SKIFF_TOKEN".to_owned(), token)].into(), local.dir.join(format!("{name}.log")));
    cluster.host.spawn(NodeSpec { name: name.to_owned(), argv, env, log })?;
    local.until(&["get", "nodes"], |nodes| {
        nodes.lines().any(|node| node.starts_with(name) && node.contains(" Ready"))
    })?;
    Ok(())
}

/// A pod that a node is given without being asked. `more`: further fields of its one container, `data` an empty volume.
fn pod(name: &str, node: &str, image: &str, script: &str, more: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  nodeName: {node}\n  restartPolicy: Never\n  \
         volumes: [{{name: data, emptyDir: {{}}}}]\n  containers: [{{name: c, image: '{image}', imagePullPolicy: {policy}, \
         command: [sh, -c, '{script}'], volumeMounts: [{{name: data, mountPath: /data}}]{more}}}]\n",
        policy = if name.starts_with("again") { "Never" } else { "IfNotPresent" },
    )
}

const ENDED: &str = "-o 'jsonpath={.status.phase} {.status.reason}: {.status.message}'";
const DISK: &str =
    "get node a2 -o 'jsonpath={.status.conditions[?(@.type==\"DiskPressure\")].reason} {.spec.taints[*].key}'";
const TAINT: &str = "node.kubernetes.io/disk-pressure";

pub fn nodes() -> anyhow::Result<()> {
    let local = Local::up("pressure", 1, 1)?;
    busybox::named(&local, IMAGE)?;
    busybox::with(&local, ONCE, |image| image.file("/ballast", vec![7; ONCE_BYTES], 0o644))?;
    let k = Kubectl::newest(&local, "default")?;
    join(&local, "a2", &[TRANSITION, THRESHOLDS])?;
    disk(&k)?;
    room(&k)?;
    join(&local, "a3", &["--eviction-hard=memory.available<100Ti"])?;
    memory(&k)?;
    join(&local, "a4", &[THRESHOLDS, "--image-gc-high-threshold=60", "--image-gc-low-threshold=55"])?;
    collected(&k)
}

/// A disk that fills up.
fn disk(k: &Kubectl<'_>) -> anyhow::Result<()> {
    let idle = |name: &str| pod(name, "a2", IMAGE, "echo 1 > /data/mine; sleep 4000", "");
    k.pipe("apply -f -", &[idle("calm"), idle("greedy"), pod("once", "a2", ONCE, "true", "")].join("---\n"))?;
    k.says("wait --for=condition=Ready pod/calm pod/greedy --timeout=60s", &["condition met"])?;
    k.until(&format!("get pod once {ENDED}"), |said| said.starts_with("Succeeded"))?;

    // 87 percent: an image that nobody uses makes room enough.
    let some = "set -- $(df -k /data | tail -n 1); dd if=/dev/zero of=/data/some bs=1k count=$(($4 - $2 * 13 / 100))";
    k.run(&format!("exec greedy -- sh -c '{some}'"))?;
    k.until(DISK, |said| said.contains("KubeletHasDiskPressure") && said.contains(TAINT))?;
    k.pipe("apply -f -", &idle("late"))?;
    let refused = "Failed Evicted: Pod was rejected: The node had condition: [DiskPressure]. ";
    k.until(&format!("get pod late {ENDED}"), |said| said == refused)?;
    k.until(DISK, |said| said.trim() == "KubeletHasNoDiskPressure")?;
    k.pipe("apply -f -", &pod("again", "a2", ONCE, "true", ""))?;
    k.will_say("describe pod again", &["ErrImageNeverPull"])?;
    let both = "get pods calm greedy -o 'jsonpath={.items[*].status.phase}'";
    ensure!(k.run(both)?.trim() == "Running Running", "a pod went though an image could: {}", k.run(both)?);

    // To the last byte: who filled it goes, and takes its files along.
    k.output("exec greedy -- dd if=/dev/zero of=/data/rest bs=1M", "")?;
    let low =
        "Failed Evicted: The node was low on resource: ephemeral-storage. Threshold quantity: 10066329, available: ";
    k.until(&format!("get pod greedy {ENDED}"), |said| said.starts_with(low))?;
    let disrupted = "get pod greedy -o 'jsonpath={.status.conditions[?(@.type==\"DisruptionTarget\")].reason}'";
    ensure!(k.run(disrupted)? == "TerminationByKubelet", "{}", k.run(disrupted)?);
    k.until(DISK, |said| said.contains(TAINT))?;
    k.until(DISK, |said| said.trim() == "KubeletHasNoDiskPressure")?;
    k.says("get pod calm", &["1/1", "Running"])?;
    k.says("exec calm -- cat /data/mine", &["1"])?;
    k.will_say("get events", &["Evicted", "EvictionThresholdMet", "NodeHasDiskPressure", "NodeHasNoDiskPressure"])
        .map(drop)
}

/// Two images of which only one fits, on a disk that is not short with either.
fn room(k: &Kubectl<'_>) -> anyhow::Result<()> {
    for (name, byte) in [("former", 1), ("latter", 2)] {
        let image = format!("skiff.local/{name}:1");
        busybox::with(k.local, &image, |image| image.file("/ballast", vec![byte; 45 << 20], 0o644))?;
        k.pipe("apply -f -", &pod(name, "a2", &image, "true", ""))?;
        k.until(&format!("get pod {name} {ENDED}"), |said| said.starts_with("Succeeded"))?;
    }
    k.says("exec calm -- cat /data/mine", &["1"]).map(drop)
}

/// Long before a disk is short, the image goes that nobody uses, and no other.
fn collected(k: &Kubectl<'_>) -> anyhow::Result<()> {
    let both = [pod("filler", "a4", IMAGE, "sleep 4000", ""), pod("brief", "a4", ONCE, "true", "")];
    k.pipe("apply -f -", &both.join("---\n"))?;
    k.says("wait --for=condition=Ready pod/filler --timeout=60s", &["condition met"])?;
    k.until(&format!("get pod brief {ENDED}"), |said| said.starts_with("Succeeded"))?;
    k.run("delete pod brief")?;
    let df = "set -- $(df -k /data | tail -n 1)";
    k.run(&format!("exec filler -- sh -c '{df}; dd if=/dev/zero of=/data/some bs=1k count=$(($2 * 63 / 100 - $3))'"))?;
    let used_percent = format!("exec filler -- sh -c '{df}; echo $(($3 * 100 / $2))'");
    k.until(&used_percent, |said| said.trim().parse().is_ok_and(|percent: u8| percent < 55))?;
    k.pipe("apply -f -", &pod("again-later", "a4", ONCE, "true", ""))?;
    k.will_say("describe pod again-later", &["ErrImageNeverPull"])?;
    k.pipe("apply -f -", &pod("again-in-use", "a4", IMAGE, "true", ""))?;
    k.until(&format!("get pod again-in-use {ENDED}"), |said| said.starts_with("Succeeded"))?;
    let events = k.run("get events --field-selector involvedObject.name=a4")?;
    ensure!(!events.contains("NodeHasDiskPressure"), "{events}");
    Ok(())
}

/// A node that never has memory enough: who asked for some is taken in, and has to go for taking more.
fn memory(k: &Kubectl<'_>) -> anyhow::Result<()> {
    let reason = "get node a3 -o 'jsonpath={.status.conditions[?(@.type==\"MemoryPressure\")].reason}'";
    k.until(reason, |said| said == "KubeletHasInsufficientMemory")?;
    let of = |name: &str, more: &str| pod(name, "a3", IMAGE, "sleep 4000", more);
    k.pipe("apply -f -", &[of("asked", ", resources: {requests: {memory: 1k}}"), of("unasked", "")].join("---\n"))?;
    k.until(&format!("get pod unasked {ENDED}"), |said| said.contains("had condition: [MemoryPressure]"))?;
    let low = "Failed Evicted: The node was low on resource: memory. Threshold quantity: 100Ti, available: ";
    k.until(&format!("get pod asked {ENDED}"), |said| {
        said.starts_with(low) && said.contains("Container c was using ") && said.contains(", request is 1k, ")
    })?;
    Ok(())
}
