//! Container lifecycle benchmark: runs `true` from creation to removal with Skiff's runtime, interleaved with other OCI
//! runtimes.
//!
//! The other runtimes do less work: they use an existing root directory instead of an overlay, and no seccomp filter.

use super::folder;
use super::samples::{ResultTable, Samples};
use anyhow::{Context as _, ensure};
use skiff_json::Value;
use skiff_runtime::{ContainerSpec, ImageBuilder, ImageStore, Pod, PodSpec, Runtime, RuntimeConfig};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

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

pub async fn measure(runs: usize, others: &[PathBuf], table: &mut ResultTable) -> anyhow::Result<()> {
    let (dir, name) = (Scratch(folder("containers")), format!("skiff-bench-{}", std::process::id()));
    let runtime = Runtime::open(RuntimeConfig {
        state_dir: dir.0.join("state"),
        image_dir: dir.0.join("images"),
        cgroup_parent: name.clone(),
        insecure_registries: Vec::new(),
    })?;
    image(runtime.images())?;
    if let Some(other) = others.first() {
        bundle(other, &dir.0)?;
    }
    let pod = |id: &str| runtime.create_pod(PodSpec { id: id.into(), ..PodSpec::default() });
    let lasting = pod("lasting").await?;
    let (mut within, mut alone, mut theirs) =
        (Samples::default(), Samples::default(), vec![Samples::default(); others.len()]);
    for n in 0..runs {
        let (id, begun) = (format!("c{n}"), Instant::now());
        run(&lasting, &id).await?;
        lasting.remove_container(&id).await?;
        within.add(begun.elapsed());
        let begun = Instant::now();
        let own = pod(&id).await?;
        run(&own, &id).await?;
        own.delete().await?;
        alone.add(begun.elapsed());
        for (other, samples) in others.iter().zip(&mut theirs) {
            let begun = Instant::now();
            call(other, &dir.0, &["run", &format!("{name}-{n}")])?;
            samples.add(begun.elapsed());
        }
    }
    table.times("container: create, start, exit, delete", &within);
    table.times("... in a new pod (helper, namespaces)", &alone);
    for (other, samples) in others.iter().zip(&theirs) {
        table.times(&format!("... by {}, with namespaces", other.file_name().unwrap_or_default().display()), samples);
    }
    Ok(lasting.delete().await?)
}

async fn run(pod: &Pod, id: &str) -> anyhow::Result<()> {
    let args = vec![BUSYBOX.into(), "true".into()];
    pod.start_container(ContainerSpec { id: id.into(), image: IMAGE.into(), args, ..ContainerSpec::default() }).await?;
    ensure!(pod.wait_exit(id).await?.exit_code == 0, "`true` failed in a container");
    Ok(())
}

/// Creates that runtime's default bundle, running `true` without a terminal.
fn bundle(other: &Path, dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir.join("rootfs/bin"))?;
    std::fs::copy(BUSYBOX, dir.join("rootfs/bin/busybox"))?;
    call(other, dir, &["spec"])?;
    let mut config: Value = skiff_json::from_slice(&std::fs::read(dir.join("config.json"))?)?;
    config["process"]["terminal"] = false.into();
    config["process"]["args"] = [BUSYBOX, "true"].into();
    Ok(std::fs::write(dir.join("config.json"), config.to_string())?)
}

fn call(other: &Path, dir: &Path, args: &[&str]) -> anyhow::Result<()> {
    let ended = Command::new(other).args(args).current_dir(dir).stdin(Stdio::null()).status();
    ensure!(
        ended.with_context(|| format!("running {}", other.display()))?.success(),
        "{} {args:?} failed",
        other.display()
    );
    Ok(())
}
