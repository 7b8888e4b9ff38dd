//! Container lifecycle benchmark: runs `true` from creation to removal with Skiff's runtime, interleaved with other OCI
//! runtimes.
//!
//! As in the agent, a container's files are deleted in the background. The next measurement waits for that, and the
//! rows "back to back" include it, with the kernel's own deferred work.
//!
//! The other runtimes get a new overlay for each container, and a seccomp filter with the calls that Skiff's denies.

use super::folder;
use super::samples::{ResultTable, Samples};
use anyhow::{Context as _, ensure};
use nix::mount::{MsFlags, mount, umount};
use skiff_json::{Value, json};
use skiff_runtime::{ContainerSpec, ImageBuilder, ImageStore, Pod, PodSpec, Runtime, RuntimeConfig};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub const IMAGE: &str = "bench.local/busybox:1";
pub const BUSYBOX: &str = "/bin/busybox";

/// A temporary directory. Dropping it also removes the runtime's leftovers.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = Runtime::sweep(&self.0.join("state"));
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

pub fn image(store: &ImageStore) -> anyhow::Result<()> {
    let built = ImageBuilder::new().host_file(Path::new(BUSYBOX), BUSYBOX).build(store, IMAGE);
    built.map(drop).context("building an image from /bin/busybox; install busybox-static")
}

pub async fn measure(runs: usize, oci_runtimes: &[PathBuf], table: &mut ResultTable) -> anyhow::Result<()> {
    let dir = Scratch(folder("containers"));
    let name = format!("skiff-bench-{}", std::process::id());
    let runtime = Runtime::open(RuntimeConfig {
        state_dir: dir.0.join("state"),
        image_dir: dir.0.join("images"),
        cgroup_parent: name.clone(),
        insecure_registries: Vec::new(),
    })?;
    runtime.trash().start()?;

    image(runtime.images())?;
    if let Some(oci_runtime) = oci_runtimes.first() {
        bundle(oci_runtime, &dir.0)?;
    }

    let create_pod = |id: &str| runtime.create_pod(PodSpec { id: id.into(), ..PodSpec::default() });
    let shared_pod = create_pod("lasting").await?;
    let run_in_new_pod = async |n: usize| {
        let id = format!("c{n}");
        let new_pod = create_pod(&id).await?;
        run(&new_pod, &id).await?;
        anyhow::Ok(new_pod.delete().await?)
    };
    let run_with_oci = |oci_runtime: &Path, n: usize| run_on_overlay(oci_runtime, &dir.0, &format!("{name}-{n}"));

    let mut shared_pod_samples = Samples::default();
    let mut new_pod_samples = Samples::default();
    let mut oci_samples = vec![Samples::default(); oci_runtimes.len()];
    for n in 0..runs {
        let id = format!("c{n}");
        let start = Instant::now();
        run(&shared_pod, &id).await?;
        shared_pod.remove_container(&id).await?;
        shared_pod_samples.add(start.elapsed());
        runtime.trash().emptied().await;

        let start = Instant::now();
        run_in_new_pod(n).await?;
        new_pod_samples.add(start.elapsed());
        runtime.trash().emptied().await;

        for (oci_runtime, samples) in oci_runtimes.iter().zip(&mut oci_samples) {
            let start = Instant::now();
            run_with_oci(oci_runtime, n)?;
            samples.add(start.elapsed());
        }
    }

    let name_of = |oci_runtime: &Path| oci_runtime.file_name().unwrap_or_default().display().to_string();
    table.times("container: create, start, exit, delete", &shared_pod_samples);
    table.times("... in a new pod (helper, namespaces)", &new_pod_samples);
    for (oci_runtime, samples) in oci_runtimes.iter().zip(&oci_samples) {
        table.times(&format!("... by {}, with namespaces", name_of(oci_runtime)), samples);
    }

    let meter = Meter::start()?;
    for n in 0..runs {
        run_in_new_pod(n).await?;
    }
    runtime.trash().emptied().await;
    meter.report(table, "back to back, by Skiff", "container", runs)?;

    for oci_runtime in oci_runtimes {
        let meter = Meter::start()?;
        (0..runs).try_for_each(|n| run_with_oci(oci_runtime, n))?;
        let name = name_of(oci_runtime);
        meter.report(table, &format!("back to back, by {name}"), &format!("{name}_container"), runs)?;
    }

    Ok(shared_pod.delete().await?)
}

/// Measures elapsed time, and the CPU time of the whole machine.
pub struct Meter(Instant, Duration);

impl Meter {
    pub fn start() -> anyhow::Result<Meter> {
        // proc_stat(5): user, nice, system, idle, iowait, irq and softirq, in hundredths of a second.
        let stat = std::fs::read_to_string("/proc/stat")?;
        let ticks: Vec<u64> = stat.split_whitespace().skip(1).take(7).map(str::parse).collect::<Result<_, _>>()?;
        let busy: u64 = ticks.iter().take(3).chain(ticks.iter().skip(5)).sum();
        Ok(Meter(Instant::now(), Duration::from_millis(busy * 10)))
    }

    /// Adds a row with both times since the start for each of `count` operations, and the figure `NAME_cpu_ms`.
    pub fn report(self, table: &mut ResultTable, what: &str, name: &str, count: usize) -> anyhow::Result<()> {
        let now = Meter::start()?;
        let ms = |total: Duration| total.as_secs_f64() * 1000.0 / count as f64;
        let elapsed_ms = ms(now.0 - self.0);
        let cpu_ms = ms(now.1.saturating_sub(self.1));

        table.once(&format!("{what}: time, CPU of the machine"), format!("{elapsed_ms:.1} ms, {cpu_ms:.1} ms"));
        table.figure(&format!("{name}_cpu_ms"), cpu_ms);
        Ok(())
    }
}

async fn run(pod: &Pod, id: &str) -> anyhow::Result<()> {
    let args = vec![BUSYBOX.into(), "true".into()];
    pod.start_container(ContainerSpec { id: id.into(), image: IMAGE.into(), args, ..ContainerSpec::default() }).await?;
    ensure!(pod.wait_exit(id).await?.exit_code == 0, "`true` failed in a container");
    Ok(())
}

/// Creates that runtime's default bundle, running `true` without a terminal.
fn bundle(oci_runtime: &Path, dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir(dir.join("rootfs"))?;
    std::fs::create_dir_all(dir.join("layer/bin"))?;
    std::fs::copy(BUSYBOX, dir.join("layer/bin/busybox"))?;
    call(oci_runtime, dir, &["spec"])?;

    let mut config: Value = skiff_json::from_slice(&std::fs::read(dir.join("config.json"))?)?;
    config["process"]["terminal"] = false.into();
    config["process"]["args"] = [BUSYBOX, "true"].into();
    let denied: Vec<&str> = skiff_runtime::restricted_calls().collect();
    config["linux"]["seccomp"] =
        json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": denied, "action": "SCMP_ACT_ERRNO"}]});

    Ok(std::fs::write(dir.join("config.json"), config.to_string())?)
}

fn run_on_overlay(oci_runtime: &Path, dir: &Path, id: &str) -> anyhow::Result<()> {
    let overlay_dir = dir.join("own");
    let root = dir.join("rootfs");
    std::fs::create_dir_all(overlay_dir.join("upper"))?;
    std::fs::create_dir(overlay_dir.join("work"))?;
    let options = format!("lowerdir={0}/layer,upperdir={0}/own/upper,workdir={0}/own/work,volatile", dir.display());
    mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))?;

    let outcome = call(oci_runtime, dir, &["run", id]);

    umount(&root)?;
    std::fs::remove_dir_all(overlay_dir)?;
    outcome
}

fn call(oci_runtime: &Path, dir: &Path, args: &[&str]) -> anyhow::Result<()> {
    let status = Command::new(oci_runtime).args(args).current_dir(dir).stdin(Stdio::null()).status();
    ensure!(
        status.with_context(|| format!("running {}", oci_runtime.display()))?.success(),
        "{} {args:?} failed",
        oci_runtime.display()
    );
    Ok(())
}
