//! Runs the hooks that belong in the host's namespaces, which the pod's helper has left.

use super::shared::{SPEC_FILE, read_json};
use crate::error::{Context, Result, on};
use crate::hooks::{BUNDLE_FILE, Hooks, bundle_config};
use crate::private;
use crate::spec::{ContainerSpec, HookStage, PodSpec};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

/// Makes the container's directory a bundle.
pub fn write_bundle(pod: &PodSpec, spec: &ContainerSpec, dir: &Path) -> Result<()> {
    let file = dir.join(BUNDLE_FILE);
    private::write(&file, bundle_config(spec, &pod.hostname, dir).to_string().as_bytes()).context(on("write", &file))
}

/// Runs the hooks of a mounted container, and sends the result to its first process, which reports a failure.
pub fn after_mounts(hooks: &Hooks, pid: i32, socket: OwnedFd) -> io::Result<()> {
    let stages = [HookStage::Prestart, HookStage::CreateRuntime];
    let result = stages.into_iter().try_for_each(|stage| hooks.run(stage, Some(pid)));

    File::from(socket).write_all(&serde_json::to_vec(&result)?)
}

/// Runs the `poststop` hooks of a removed container, if it has any. A failed hook does not stop the removal.
pub fn after_removal(pod: &PodSpec, dir: &Path) -> Result<()> {
    // The container and its pod may be removed at the same time.
    let file = dir.join(BUNDLE_FILE);
    let Ok(lock) = File::open(&file) else { return Ok(()) };
    lock.lock().context(on("lock", &file))?;
    let Some(spec) = read_json::<ContainerSpec>(&dir.join(SPEC_FILE)).filter(|_| file.exists()) else { return Ok(()) };

    if let Err(error) = Hooks::new(&pod.id, &spec, dir).run(HookStage::Poststop, None) {
        tracing::warn!(pod = %pod.name, container = spec.name, "{error}");
    }
    fs::remove_file(&file).context(on("remove", &file))
}
