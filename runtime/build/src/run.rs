//! Executes a `RUN` step in a container on the stage's layers. Its writes become the next layer.

use crate::builder::Builder;
use crate::copy::resolve_owner;
use crate::error::{Error, Result};
use crate::layer;
use crate::limits::{MEMORY_ADVICE, OOM_SCORE};
use crate::prepare::{PreparedMounts, SCRIPT};
use crate::progress::{BuildEvent, Progress};
use crate::state::RunStep;
use nix::fcntl::OFlag;
use nix::sys::stat::{UtimensatFlags, fstat, utimensat};
use nix::sys::time::TimeSpec;
use skiff_runtime::image::{LayerRecord, ScratchDir};
use skiff_runtime::{
    ContainerSpec, ContainerState, EntryKind, ImageStore, Pod, PodGuard, PodSpec, Security, create_in_root, fd_path,
    open_in_root,
};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::block_in_place;

/// Longer output lines are split.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The container's name in its pod.
const CONTAINER: &str = "step";

/// Runs a step on `base_layers`. Returns the resulting layer, if anything changed.
///
/// # Errors
/// Fails if the program cannot start or exits unsuccessfully; the error includes the exit code.
pub async fn run(
    builder: &Builder,
    step: &RunStep,
    prepared: &PreparedMounts,
    base_layers: &[LayerRecord],
    source_date_epoch: Option<i64>,
    progress: &dyn Progress,
) -> Result<Option<LayerRecord>> {
    let security = block_in_place(|| security(builder, &step.user, base_layers))?;
    let store = builder.images();
    let scratch = store.scratch()?;
    // Mount points are created in an intermediate layer, so that they are not part of the step's diff.
    let mount_point_layer = create_mount_point_layer(store, &scratch, &store.names(base_layers), &prepared.points)?;
    let layers = [vec![mount_point_layer], store.names(base_layers)].concat();

    let pod = PodSpec {
        id: "build".into(),
        name: "build".into(),
        hostname: "build".into(),
        host_network: !step.no_network,
        tmpfs: prepared.tmpfs.clone(),
        shm_bytes: step.shm_bytes,
        ..PodSpec::default()
    };
    let pod = builder.runtime().create_pod(pod).await?;

    let container = container_spec(step, prepared, layers, security);
    let outcome = run_in_pod(&pod, container, prepared, progress).await;
    let layer = match outcome.and_then(|(state, guard)| check_exit(&state).map(|()| guard)) {
        Ok(_guard) => {
            block_in_place(|| layer::commit(store, &pod.upper_dir(CONTAINER), base_layers, source_date_epoch))
        }
        Err(error) => Err(error),
    };

    let deleted = pod.delete().await;
    let layer = layer?;
    deleted?;
    Ok(layer)
}

async fn run_in_pod(
    pod: &Pod,
    container: ContainerSpec,
    prepared: &PreparedMounts,
    progress: &dyn Progress,
) -> Result<(ContainerState, PodGuard)> {
    // The guard kills the step if this process exits for any reason.
    let guard = pod.hold().await?;
    prepared.write_secrets(pod)?;
    let mut attached = pod.start_attached(container).await?;
    let stdout = attached.io.stdout.take();
    let stderr = attached.io.stderr.take();
    tokio::join!(report_output(stdout, progress), report_output(stderr, progress));
    Ok((pod.wait_exit(CONTAINER).await?, guard))
}

/// A step has the privileges of the build's pod, or else a container's default ones.
fn security(builder: &Builder, user: &str, base_layers: &[LayerRecord]) -> Result<Security> {
    let sandbox = builder.sandbox.as_ref();
    let mut security = Security {
        user: user.to_owned(),
        // A user with an explicit group has no supplementary groups (Dockerfile reference, "USER").
        strict_groups: user.contains(':'),
        seccomp_unconfined: false,
        ..sandbox.map(|sandbox| sandbox.security.clone()).unwrap_or_default()
    };

    if security.uid.is_none() && sandbox.is_some_and(|sandbox| sandbox.forbids_root) {
        let store = builder.images();
        let name = user.split(':').next().filter(|name| !name.is_empty()).unwrap_or("0");
        let (uid, _) = store.with_mounted(&store.names(base_layers), None, |root| resolve_owner(root, name))??;
        // The kernel takes the highest number as "keep the user".
        if uid == 0 || uid == u32::MAX {
            return Err(Error::new(
                "the pods of this namespace may not run as root; put a USER before this step, or build in a \
                 namespace whose Pod Security level is baseline",
            ));
        }
        // The step's mounts could replace the file that has the name.
        security.uid = Some(uid);
    }
    Ok(security)
}

fn container_spec(step: &RunStep, prepared: &PreparedMounts, layers: Vec<String>, security: Security) -> ContainerSpec {
    let mut args = step.args.clone();
    args.extend(step.script.as_ref().map(|_| SCRIPT.to_owned()));
    ContainerSpec {
        id: CONTAINER.into(),
        name: CONTAINER.into(),
        layers,
        args,
        env: [&step.env[..], &step.proxies, &prepared.env].concat(),
        cwd: step.cwd.clone(),
        mounts: prepared.mounts.clone(),
        security,
        oom_score_adj: OOM_SCORE,
        ..ContainerSpec::default()
    }
}

fn check_exit(state: &ContainerState) -> Result<()> {
    let code = state.exit_code;
    let message = match (state.oom_killed, state.signal) {
        (true, _) => format!("the command was killed because it ran out of memory; {MEMORY_ADVICE}"),
        (false, 0) if code == 0 => return Ok(()),
        (false, 0) => format!("the command ended with exit code {code}"),
        (false, signal) => format!("the command was ended by signal {signal}, exit code {code}"),
    };
    Err(Error { exit_code: Some(code), ..Error::new(message) })
}

/// Reports whole lines until EOF. Those of one read go together, because a server relays each report.
async fn report_output(output: Option<impl AsyncRead + Unpin>, progress: &dyn Progress) {
    let Some(mut output) = output else { return };
    let mut pending = Vec::new();
    let mut buffer = vec![0; LINE_BYTES_MAX];
    while let Ok(count) = output.read(&mut buffer).await
        && count > 0
    {
        pending.extend_from_slice(&buffer[..count]);

        if let Some(end) = pending.iter().rposition(|byte| *byte == b'\n') {
            progress.report(BuildEvent::Output(&pending[..end]));
            pending.drain(..=end);
        }

        if pending.len() >= LINE_BYTES_MAX {
            progress.report(BuildEvent::Output(&std::mem::take(&mut pending)));
        }
    }

    if !pending.is_empty() {
        progress.report(BuildEvent::Output(&pending));
    }
}

/// Creates a layer with the mount points that the image lacks, and returns its name.
fn create_mount_point_layer(
    store: &ImageStore,
    scratch: &ScratchDir,
    base_layers: &[String],
    points: &[(String, EntryKind)],
) -> Result<String> {
    let kernel_mounts = ["/dev", "/proc", "/sys"].map(|path| (path.to_owned(), EntryKind::Dir));
    store.with_mounted(base_layers, Some(scratch.path()), |root| {
        kernel_mounts.iter().chain(points).try_for_each(|(path, kind)| {
            create_mount_point(root, Path::new(path), *kind)
                .map_err(|error| Error::new(format!("create the mount point {path} in the image: {error}")))
        })
    })??;
    Ok(store.layer_name_of(&scratch.path().join("upper")))
}

/// Creates a mount point, preserving its parent's modification time.
fn create_mount_point(root: &OwnedFd, path: &Path, kind: EntryKind) -> std::io::Result<()> {
    let open = |path: &Path| open_in_root(root.as_raw_fd(), path.strip_prefix("/").unwrap_or(path), OFlag::O_PATH);
    if open(path).is_ok() {
        return Ok(());
    }

    let ancestor = path.ancestors().skip(1).find_map(|ancestor| open(ancestor).ok());
    let Some(ancestor) = ancestor else { return create_in_root(root.as_raw_fd(), path, kind).map(drop) };

    let stat = fstat(&ancestor)?;
    create_in_root(root.as_raw_fd(), path, kind)?;
    let time = TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec);
    Ok(utimensat(nix::fcntl::AT_FDCWD, fd_path(&ancestor).as_str(), &time, &time, UtimensatFlags::FollowSymlink)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn reports_whole_lines() {
        let check = async |text: Vec<u8>, expected: &[usize]| {
            let reported = Mutex::new(Vec::new());
            let on_event = |event: BuildEvent<'_>| match event {
                BuildEvent::Output(line) => reported.lock().push(line.len()),
                other => panic!("{other:?}"),
            };
            report_output(Some(&text[..]), &on_event).await;
            assert_eq!(*reported.lock(), expected);
        };

        check(b"a\n\nbcd\nef".to_vec(), &[6, 2]).await;
        check(Vec::new(), &[]).await;
        check(vec![b'x'; LINE_BYTES_MAX + 5], &[LINE_BYTES_MAX, 5]).await;
    }

    #[test]
    fn maps_exit_states_to_errors() {
        let state = |exit_code, signal, oom_killed| ContainerState {
            id: String::new(),
            phase: skiff_runtime::Phase::Exited,
            pid: 1,
            exit_code,
            signal,
            oom_killed,
            error: String::new(),
            started_ms: 0,
            finished_ms: 0,
        };

        assert_eq!(check_exit(&state(0, 0, false)), Ok(()));
        let check = |state: ContainerState, expected: &str| {
            let error = check_exit(&state).unwrap_err();
            assert!(error.message.contains(expected) && error.exit_code == Some(state.exit_code), "{error}");
        };

        check(state(2, 0, false), "exit code 2");
        check(state(137, 9, false), "signal 9");
        check(state(137, 9, true), "memory");
    }
}
