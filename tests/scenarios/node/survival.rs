//! Tests killing the node agent and per-pod shim processes during pod churn, and power loss. No container is lost or
//! runs twice, and nothing is leaked.

use super::{NAME, Node};
use crate::local::wait_until;
use crate::pods::PODS;
use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_json::Value;
use skiff_runtime::cgroup::Cgroup;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Shuts ext4 down at once, losing unwritten data. With argument 1 the journal is flushed first, so files exist but are
/// empty. With 2 it is not.
const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587d;

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect()
}

/// The helpers whose directory path contains `part`.
fn helpers(node: &Node, part: &str) -> Vec<Pid> {
    processes(node, "skiff-pod", part)
}

/// The pod helpers and the data plane process.
fn survivors(node: &Node) -> Vec<Pid> {
    [helpers(node, ""), processes(node, "skiff-dataplane", "")].concat()
}

fn processes(node: &Node, program: &str, part: &str) -> Vec<Pid> {
    let prefix = format!("{program}\0{}/data/", node.local.dir());
    let is_match = |dir: &PathBuf| {
        std::fs::read_to_string(dir.join("cmdline"))
            .is_ok_and(|cmdline| cmdline.starts_with(&prefix) && cmdline.contains(part))
    };
    subdirectories(Path::new("/proc"))
        .into_iter()
        .filter(is_match)
        .filter_map(|dir| dir.file_name()?.to_str()?.parse().ok())
        .map(Pid::from_raw)
        .collect()
}

fn groups(node: &Node) -> anyhow::Result<Vec<Cgroup>> {
    Ok(skiff_json::from_slice(&std::fs::read(node.data()?.join("agent/run/cgroup.json"))?)?)
}

fn kill_all(pids: Vec<Pid>) {
    for pid in pids {
        let _ = kill(pid, Signal::SIGKILL);
    }
}

/// The number of running processes of a [`lasting`] pod on this machine.
fn instances(node: &Node, name: &str) -> usize {
    let marker = format!("OF={}/{name}\0", node.local.dir());
    let is_instance =
        |dir: &&PathBuf| std::fs::read_to_string(dir.join("environ")).is_ok_and(|environ| environ.contains(&marker));
    subdirectories(Path::new("/proc")).iter().filter(is_instance).count()
}

/// A long-running pod that records each start.
fn lasting(node: &Node, name: &str, policy: &str) -> Value {
    let script = format!("echo ran >>/out/{name}; export OF={}/{name}; exec /bin/sleep 9999", node.local.dir());
    let mut pod = node.pod(name, &script);
    pod["spec"]["restartPolicy"] = policy.into();
    pod
}

/// Cuts the machine's power. `how` is the argument of [`EXT4_IOC_SHUTDOWN`].
pub fn cut(node: &Node, how: u32) -> anyhow::Result<()> {
    node.cluster.host.kill(NAME, Signal::SIGKILL)?;
    // An agent that has just started has no cgroups yet.
    let groups = groups(node).unwrap_or_default();

    let disk = std::fs::File::open(node.data()?)?;
    ensure!(node.data()?.join("lost+found").exists(), "this is not the node's own disk");
    // SAFETY: the call reads one word, which outlives it.
    ensure!(
        unsafe { libc::ioctl(disk.as_raw_fd(), EXT4_IOC_SHUTDOWN, &how) } == 0,
        "shutting down the file system failed"
    );
    drop(disk);

    kill_all([survivors(node), vec![Pid::from_raw(node.machine()?)]].concat());
    std::fs::remove_file(node.path("machine"))?;
    // Once the machine's mounts are gone, the kernel shows only the path below the filesystem's root.
    let end_of_path = format!("/{}/disk", node.local.dir.file_name().unwrap_or_default().display());
    let is_backed_by_disk = |device: &PathBuf| {
        std::fs::read_to_string(device.join("loop/backing_file")).is_ok_and(|file| file.contains(&end_of_path))
    };

    wait_until("the disk is let go", || {
        // A process that was just forked had no name yet.
        kill_all(survivors(node));
        Ok(!subdirectories(Path::new("/sys/block")).iter().any(is_backed_by_disk))
    })?;

    // A real power loss would have removed them.
    groups.iter().try_for_each(Cgroup::destroy)?;
    Ok(())
}

pub fn power_cuts(node: &Node) -> anyhow::Result<()> {
    for how in [1_u32, 2] {
        let [always, once, gone] = ["always", "once", "gone"].map(|name| format!("{name}-{how}"));
        for (name, policy) in [(&always, "Always"), (&once, "Never"), (&gone, "Always")] {
            node.create(&lasting(node, name, policy))?;
            node.phase(name, "Running")?;
            node.wrote(name, "ran\n")?;
        }

        cut(node, how)?;
        node.delete(&format!("{PODS}/{gone}"))?;
        node.cluster.host.restart(NAME)?;

        node.wrote(&always, "ran\nran\n")?;
        node.phase(&once, "Failed")?;
        node.wrote(&once, "ran\n")?;
        node.wrote(&gone, "ran\n")?;
        check_no_leaks(node)?;
    }
    Ok(())
}

/// The kill times are random, and the checks must hold for any of them.
pub fn kills(node: &Node) -> anyhow::Result<()> {
    let rounds = std::env::var("SKIFF_KILLS").map_or(Ok(6), |text| text.parse())?;
    let sleep_randomly = || std::thread::sleep(Duration::from_micros(rand::random_range(0..40_000)));
    for n in 0..rounds {
        let [job, stays, hit] = ["job", "stays", "hit"].map(|name| format!("{name}-{n}"));
        node.create(&node.pod(&job, &format!("echo ran >>/out/{job}")))?;
        node.create(&lasting(node, &stays, "Never"))?;
        if n > 0 {
            node.delete(&format!("{PODS}/hit-{}", n - 1))?;
        }
        sleep_randomly();

        node.cluster.host.restart(NAME)?;
        node.phase(&job, "Succeeded")?;

        node.create(&lasting(node, &hit, "Always"))?;
        let uid = node.until(&format!("{PODS}/{hit}"), |_| true)?["metadata"]["uid"].take();
        sleep_randomly();
        kill_all(helpers(node, uid.as_str().context("a uid")?));
        wait_until("the pod has outlived its helper", || {
            node.local.run(&["exec", &hit, "--", "true"]).map(|_| instances(node, &hit) == 1)
        })?;
    }
    for n in 0..rounds {
        node.phase(&format!("stays-{n}"), "Running")?;
        node.wrote(&format!("stays-{n}"), "ran\n")?;
        wait_until("exactly one instance runs", || Ok(instances(node, &format!("stays-{n}")) == 1))?;
        node.wrote(&format!("job-{n}"), "ran\n")?;
    }

    node.delete(PODS)?;
    sleep_randomly();
    node.cluster.host.restart(NAME)?;
    check_no_leaks(node)
}

/// Deletes all pods and checks for leaks. Namespaces and mounts disappear with helpers, and addresses with links.
pub fn check_no_leaks(node: &Node) -> anyhow::Result<()> {
    node.delete(PODS)?;
    let data = node.data()?;
    let machine = node.machine()?;
    wait_until("nothing is left of the pods", || {
        let groups = groups(node)?;
        let groups = groups.iter().flat_map(|group| &group.dirs).map(|(_, dir)| dir.join("pods/besteffort"));
        let left: Vec<_> = groups
            .chain(["agent/pods", "agent/run/pods", "logs"].map(|dir| data.join(dir)))
            .flat_map(|dir| subdirectories(&dir))
            .collect();
        ensure!(left.is_empty(), "{left:?}");
        let routes = std::fs::read_to_string(format!("/proc/{machine}/net/route"))?;
        ensure!(!routes.contains("FFFFFFFF"), "{routes}");
        Ok(helpers(node, "").is_empty())
    })
}
