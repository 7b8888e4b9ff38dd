//! Container and pod lifecycle tests: start, output, exit, exec, attach, recovery and termination.

use super::fixture::{Test, ensure_that, equal, wait_until_running, with_fixture};
use libtest_mimic::Failed;
use nix::sys::signal::Signal;
use skiff_runtime::{ContainerSpec, ExecSpec, LogSpec, Mount, PodSpec, Resources, Runtime, RuntimeConfig, boottime_ms};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub const TESTS: &[Test] = &[
    ("lifecycle::exit_codes_and_output", exit_codes_and_output),
    ("lifecycle::start_failure_reports_reason", start_failure_reports_reason),
    ("lifecycle::namespaces_and_files", namespaces_and_files),
    ("lifecycle::volumes", volumes),
    ("lifecycle::exec_pipes_and_terminal", exec_pipes_and_terminal),
    ("lifecycle::attach_feeds_and_copies", attach_feeds_and_copies),
    ("lifecycle::out_of_memory", out_of_memory),
    ("lifecycle::survives_its_owner", survives_its_owner),
    ("lifecycle::spawner_is_replaced", spawner_is_replaced),
    ("lifecycle::helper_death_kills_pod", helper_death_kills_pod),
    ("lifecycle::lease_expiry_kills_pod", lease_expiry_kills_pod),
    ("lifecycle::lease_expires_while_helper_is_stopped", lease_expires_while_helper_is_stopped),
    ("lifecycle::held_pod_exits_with_owner", held_pod_exits_with_owner),
    ("lifecycle::captures_writes_on_layers", captures_writes_on_layers),
    ("lifecycle::a_shared_process_namespace", a_shared_process_namespace),
];

fn exit_codes_and_output() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("codes").await?;
        let mut number = 0;
        let mut check = async |script: &str, code: i32, signal: i32, output: &str| -> Result<(), Failed> {
            number += 1;
            let (state, log) = fixture.run(&pod, fixture.container(&format!("c-{number}"), script)).await?;
            equal((state.exit_code, state.signal, log.as_str()), (code, signal, output))?;
            Ok(pod.remove_container(&state.id).await?)
        };

        check("echo out; echo err >&2", 0, 0, "out\nerr\n").await?;
        check("exit 3", 3, 0, "").await?;
        check("printf no-newline", 0, 0, "no-newline\n").await?;
        check("echo $FOO $HOSTNAME $HOME; hostname", 0, 0, "codes /root\ncodes\n").await?;

        // PID 1 of a namespace can be killed only by a signal from outside it.
        let pod_signal = pod.clone();
        let spec = fixture.container("killed", "sleep 100");
        pod_signal.start_container(spec).await?;
        wait_until_running(&pod, "killed").await?;
        pod.signal("killed", libc::SIGKILL, false).await?;
        let state = pod.wait_exit("killed").await?;
        equal((state.exit_code, state.signal), (137, 9))?;
        Ok(pod.delete().await?)
    })
}

fn start_failure_reports_reason() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("broken").await?;
        let mut number = 0;
        let mut check = async |change: &dyn Fn(&mut ContainerSpec), expect: &str| -> Result<(), Failed> {
            number += 1;
            let mut spec = fixture.container(&format!("c-{number}"), "true");
            change(&mut spec);
            let error = pod.start_container(spec).await.err().map(|error| error.to_string()).unwrap_or_default();
            ensure_that(&format!("{error:?} contains {expect:?}"), error.contains(expect))
        };

        check(&|spec| spec.args = vec!["nothing".into()], "executable file not found").await?;
        check(&|spec| spec.args = vec!["/nothing".into()], "no such file").await?;
        check(&|spec| spec.args = vec!["/etc/passwd".into()], "permission denied").await?;
        check(&|spec| spec.args = Vec::new(), "no command specified").await?;
        check(&|spec| spec.image = "absent".into(), "no image").await?;
        check(&|spec| spec.id = "../x".into(), "container id").await?;
        check(&|spec| spec.security.user = "nobody".into(), "no user").await?;
        check(&|spec| spec.security.add_capabilities = vec!["FLY".into()], "unknown capability").await?;
        let absent = Mount { source: "/nothing/here".into(), target: "/x".into(), ..Mount::default() };
        check(&|spec| spec.mounts = vec![absent.clone()], "/nothing/here").await?;
        Ok(pod.delete().await?)
    })
}

fn namespaces_and_files() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("files").await?;
        let script = "echo $$; ls /proc/self/fd | cat; ls /dev; cat /proc/self/cgroup | cat >/dev/null && echo cg; \
                      ls /sys/class/net; cat /proc/kcore | dd count=1 2>/dev/null; echo x > /proc/sys/kernel/domainname || echo refused; \
                      ls /sys/fs/cgroup >/dev/null && echo limits; readlink_missing 2>/dev/null; echo > /dev/null && echo null";
        let (_, log) = fixture.run(&pod, fixture.container("c", script)).await?;

        ensure_that(&format!("first process: {log}"), log.starts_with("1\n"))?;
        for word in ["null", "ptmx", "shm", "lo", "cg", "refused", "limits", "zero"] {
            ensure_that(&format!("{word} in {log}"), log.lines().any(|line| line == word))?;
        }

        let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
        ensure_that("nothing is mounted on the host", !mounts.contains(&*fixture.dir.to_string_lossy()))?;
        Ok(pod.delete().await?)
    })
}

fn volumes() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let data = fixture.dir.join("data");
        let memory = fixture.dir.join("memory");
        std::fs::create_dir_all(data.join("sub"))?;
        std::fs::write(data.join("file"), "content\n")?;
        std::os::unix::fs::symlink(data.join("sub"), data.join("current"))?;

        let tmpfs = skiff_runtime::Tmpfs { path: memory.clone(), size_bytes: 1 << 20, mode: 0o1777, page_bytes: 0 };
        let spec = PodSpec { id: "volumes".into(), tmpfs: vec![tmpfs], ..PodSpec::default() };
        let pod = fixture.runtime.create_pod(spec).await?;
        let mount = |source: &std::path::Path, sub_path: &str, target: &str, read_only: bool| Mount {
            source: source.into(),
            sub_path: sub_path.into(),
            target: target.into(),
            read_only,
            ..Mount::default()
        };

        let mut spec = fixture.container(
            "c",
            "cat /data/file; touch /data/no 2>/dev/null || echo read-only; touch /sub/yes && echo written; \
             cat /one; touch /memory/m && echo memory; touch /var/run/volume/x && echo through-link; ls /current; \
             mknod /memory/null c 1 3; cat /memory/null 2>/dev/null || echo inert",
        );
        spec.mounts = vec![
            mount(&data, "", "/data", true),
            mount(&data, "sub", "/sub", false),
            mount(&data, "file", "/one", true),
            mount(&memory, "", "/memory", false),
            mount(&data, "new/dir", "/var/run/volume", false),
            mount(&data, "current", "/current", false),
        ];

        let (_, log) = fixture.run(&pod, spec).await?;
        equal(log.as_str(), "content\nread-only\nwritten\ncontent\nmemory\nthrough-link\nyes\ninert\n")?;
        ensure_that("written on the host", data.join("sub/yes").exists() && data.join("new/dir/x").exists())?;
        ensure_that("memory is not on the host", !memory.join("m").exists())?;
        ensure_that("but reachable", pod.through_helper(&memory)?.join("m").exists())?;

        let mut spec = fixture.container("options", "cat /proc/mounts");
        spec.mounts = vec![mount(&memory, "", "/memory", false)];
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
        let has_noswap = release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()).ge([6, 4]);
        let (_, mounts) = fixture.run(&pod, spec).await?;
        equal(mounts.lines().any(|line| line.contains(" /memory ") && line.contains("noswap")), has_noswap)?;
        Ok(pod.delete().await?)
    })
}

fn exec_pipes_and_terminal() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("exec").await?;
        let mut spec = fixture.container("c", "sleep 100");
        spec.env.push(("FROM".into(), "container".into()));
        spec.security.user = "web".into();
        pod.start_container(spec).await?;

        equal(fixture.exec(&pod, "c", "echo $FROM $HOME; id -u; exit 5").await?, (5, "container /srv\n33\n".into()))?;
        let (_, processes) = fixture.exec(&pod, "c", "echo /proc/[0-9]*").await?;
        // They are the container's shell and its child, and the exec's supervisor and shell.
        ensure_that(&format!("sees only its own processes: {processes}"), processes.split(' ').count() <= 4)?;

        let args = ["cat"].map(str::to_owned).to_vec();
        let mut session = pod.exec(ExecSpec { container: "c".into(), args, ..ExecSpec::default() }, true).await?;
        if let Some(mut stdin) = session.io.stdin.take() {
            stdin.write_all(b"round trip").await?;
        }
        let mut output = String::new();
        if let Some(mut stdout) = session.io.stdout.take() {
            stdout.read_to_string(&mut output).await?;
        }
        equal((session.wait().await?, output.as_str()), (0, "round trip"))?;

        let args = ["sh", "-c", "read line; echo got $line; ls -l /proc/self/fd/0 >/dev/null; exit 7"]
            .map(str::to_owned)
            .to_vec();
        let mut session =
            pod.exec(ExecSpec { container: "c".into(), args, tty: true, ..ExecSpec::default() }, true).await?;
        if let Some(terminal) = &session.io.terminal {
            terminal.resize(100, 40)?;
        }
        let stdin = session.io.stdin.take();
        let stdout = session.io.stdout.take();
        let (Some(mut stdin), Some(mut stdout)) = (stdin, stdout) else { return Err("no terminal".into()) };
        stdin.write_all(b"hello\n").await?;
        let mut output = Vec::new();
        stdout.read_to_end(&mut output).await?;
        ensure_that("a terminal echoes and responds", String::from_utf8_lossy(&output).contains("got hello"))?;
        equal(session.wait().await?, 7)?;

        let missing = ExecSpec { container: "c".into(), args: vec!["nothing".into()], ..ExecSpec::default() };
        ensure_that(
            "a missing program is an error",
            pod.exec(missing, false).await.is_err_and(|e| e.to_string().contains("not found")),
        )?;
        Ok(pod.delete().await?)
    })
}

fn attach_feeds_and_copies() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("attach").await?;
        let mut spec = fixture.container("c", "while read line; do echo heard $line; done; echo end");
        spec.stdin = true;
        spec.stdin_once = true;
        pod.start_container(spec).await?;

        let mut attached = pod.attach("c").await?;
        if let Some(mut stdin) = attached.io.stdin.take() {
            stdin.write_all(b"one\ntwo\n").await?;
        }

        let mut output = String::new();
        if let Some(mut stdout) = attached.io.stdout.take() {
            stdout.read_to_string(&mut output).await?;
        }
        equal(output.as_str(), "heard one\nheard two\nend\n")?;
        pod.wait_exit("c").await?;
        equal(fixture.log("c").as_str(), "heard one\nheard two\nend\n")?;
        Ok(pod.delete().await?)
    })
}

fn out_of_memory() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("memory").await?;
        let mut spec = fixture.container("c", "x=aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa; while true; do x=$x$x; done");
        spec.resources = Resources {
            memory_bytes: 16 << 20,
            pids: 20,
            cpu_shares: 512,
            cpu_quota_us: 90_000,
            ..Resources::default()
        };

        let (state, _) = fixture.run(&pod, spec).await?;
        equal((state.oom_killed, state.exit_code), (true, 137))?;
        Ok(pod.delete().await?)
    })
}

fn survives_its_owner() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("stays").await?;
        pod.start_container(fixture.container("c", "sleep 100")).await?;
        let pid = pod.container("c").map(|state| state.pid);
        drop(pod);

        let config = RuntimeConfig {
            state_dir: fixture.dir.join("state"),
            image_dir: fixture.dir.join("images"),
            cgroup_parent: format!("skiff-test-{}-again", std::process::id()),
            insecure_registries: Vec::new(),
        };
        let restarted = Runtime::open(config)?;
        let recovered = restarted.recover().await?;

        equal(recovered.len(), 1)?;
        let found = &recovered[0];
        ensure_that("alive", found.alive)?;
        equal(found.pod.container("c").map(|state| state.pid), pid)?;
        equal(found.containers["c"].args.len(), 3)?;
        equal(fixture.exec(&found.pod, "c", "echo here").await?, (0, "here\n".into()))?;

        let error = restarted.create_pod(found.pod.spec().clone()).await.err().map(|error| error.to_string());
        ensure_that("it is not made twice", error.is_some_and(|error| error.contains("recover or delete")))?;

        found.pod.delete().await?;
        ensure_that("nothing is left", restarted.recover().await?.is_empty())
    })
}

fn helper_death_kills_pod() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("orphan").await?;
        let pid = pod.start_container(fixture.container("c", "sleep 100")).await?;

        // SAFETY: kill takes no pointers; the helper is ours.
        unsafe { libc::kill(pod.helper_pid()?, libc::SIGKILL) };
        pod.watch().wait_for(|state| state.gone).await?;
        ensure_that(
            "starting a container reports the error",
            pod.start_container(fixture.container("d", "true")).await.is_err(),
        )?;

        pod.delete().await?;
        // The new parent may not have reaped it yet; a zombie has an empty command line.
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        ensure_that("its process is gone", command.is_empty())
    })
}

/// A pod does not depend on the spawner, and never gets the network namespace of another.
fn spawner_is_replaced() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let mut pods = vec![fixture.pod("first").await?, fixture.pod("second").await?];

        let is_spawner = |pid: &i32| {
            std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|cmdline| cmdline.starts_with(b"skiff-spawner\0"))
        };
        let spawner = fixture.runtime.helper_cgroup().pids().into_iter().find(is_spawner).ok_or("no spawner")?;
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(spawner), Signal::SIGKILL)?;

        pods.push(fixture.pod("third").await?);
        let on_host = PodSpec { id: "host".into(), host_network: true, ..PodSpec::default() };
        pods.extend([fixture.runtime.create_pod(on_host).await?, fixture.pod("a-fourth-with-a-longer-name").await?]);

        let mut networks = Vec::new();
        for pod in &pods {
            let command = std::fs::read_to_string(format!("/proc/{}/cmdline", pod.helper_pid()?))?;
            equal(command.trim_end_matches('\0'), &format!("skiff-pod\0{}", pod.dir().display()))?;
            let script = format!("ls /dev/shm; touch /dev/shm/{}", pod.spec().id);
            let (state, log) = fixture.run(pod, fixture.container(&pod.spec().id, &script)).await?;
            equal((state.exit_code, log.as_str()), (0, ""))?;
            networks.push(std::fs::read_link(pod.netns_path()?)?);
        }

        equal(&networks[3], &std::fs::read_link("/proc/self/ns/net")?)?;
        equal(networks.iter().collect::<std::collections::BTreeSet<_>>().len(), pods.len())?;

        for pod in pods {
            pod.delete().await?;
        }
        Ok(())
    })
}

fn lease_expiry_kills_pod() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("fenced").await?;
        pod.start_container(fixture.container("c", "sleep 100")).await?;

        let now_ms = boottime_ms();
        pod.set_lease(now_ms + 2000, false).await?;
        // A lease is never shortened.
        pod.set_lease(now_ms, false).await?;

        equal(pod.wait_exit("c").await?.exit_code, 137)?;
        ensure_that("the pod reports that it is fenced", pod.watch().wait_for(|state| state.fenced).await.is_ok())?;
        ensure_that("and starts nothing more", pod.start_container(fixture.container("d", "true")).await.is_err())?;
        Ok(pod.delete().await?)
    })
}

/// The warden freezes the container while the helper is stopped. The container resumes on renewal, or is killed without
/// resuming if the pod has moved.
fn lease_expires_while_helper_is_stopped() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("leased").await?;
        let pid = pod.start_container(fixture.container("c", "while echo; do sleep 0.01; done >/dev/null")).await?;

        // Bytes written so far, if the process still exists.
        let progress = || {
            let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
            io.lines().find(|line| line.starts_with("wchar")).map(str::to_owned)
        };
        let reaches_state = async |runs: bool| {
            for _ in 0..60 {
                let before = progress();
                tokio::time::sleep(std::time::Duration::from_millis(500)).await;
                if before.is_some() && (before != progress()) == runs {
                    return true;
                }
            }
            false
        };

        pod.set_lease(boottime_ms() + 2000, true).await?;
        let helper = nix::unistd::Pid::from_raw(pod.helper_pid()?);
        nix::sys::signal::kill(helper, Signal::SIGSTOP)?;
        let frozen = reaches_state(false).await;
        nix::sys::signal::kill(helper, Signal::SIGCONT)?;
        ensure_that("it is frozen", frozen)?;

        ensure_that("the helper reports it", pod.watch().wait_for(|state| state.is_frozen()).await.is_ok())?;
        ensure_that("a stale renewal is rejected", pod.set_lease(boottime_ms() - 1, true).await.is_err())?;
        pod.set_lease(boottime_ms() + 600_000, true).await?;
        ensure_that("it resumes", reaches_state(true).await)?;

        pod.release_lease().await?;
        pod.set_lease(boottime_ms() + 2000, true).await?;
        ensure_that("it is frozen again", pod.watch().wait_for(|state| state.is_frozen()).await.is_ok())?;
        ensure_that("a moved pod gets no lease", pod.set_lease(boottime_ms() + 600_000, false).await.is_err())?;
        equal(pod.wait_exit("c").await?.exit_code, 137)?;
        Ok(pod.delete().await?)
    })
}

fn held_pod_exits_with_owner() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("held").await?;
        let hold = pod.hold().await?;
        pod.start_container(fixture.container("c", "sleep 100")).await?;
        let helper = pod.helper_pid()?;
        equal(fixture.exec(&pod, "c", "echo here").await?.1.as_str(), "here\n")?;

        drop(hold);
        pod.watch().wait_for(|state| state.gone).await?;
        pod.delete().await?;
        ensure_that(
            "its helper is gone",
            std::fs::read(format!("/proc/{helper}/cmdline")).unwrap_or_default().is_empty(),
        )
    })
}

/// A container started from layers produces a diff; a volume of layers exposes them and discards writes.
fn captures_writes_on_layers() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let images = fixture.runtime.images();
        let record = images.resolve(super::fixture::IMAGE).ok_or("no image")?;
        let pod = fixture.pod("layers").await?;

        let script = "echo out; echo new > /new; mkdir /dir; echo x > /image/x && cat /image/etc/passwd > /dev/null && ls /image/x; exit 7";
        let layers = images.names(&record.layers);
        let image = Mount { layers: layers.clone(), target: "/image".into(), ..Mount::default() };
        // A duplicate layer is applied once.
        let twice = [layers.clone(), layers].concat();
        let spec = ContainerSpec {
            image: String::new(),
            layers: twice,
            mounts: vec![image],
            ..fixture.container("c", script)
        };

        let mut attached = pod.start_attached(spec).await?;
        let mut stdout_text = String::new();
        if let Some(mut output) = attached.io.stdout.take() {
            output.read_to_string(&mut stdout_text).await?;
        }
        equal((stdout_text.as_str(), pod.wait_exit("c").await?.exit_code), ("out\n/image/x\n", 7))?;

        let written = pod.upper_dir("c");
        equal(std::fs::read_to_string(written.join("new"))?.as_str(), "new\n")?;
        ensure_that("and a directory", written.join("dir").is_dir())?;
        ensure_that("volume writes bypass the writable layer", !written.join("image/x").exists())?;

        pod.delete().await?;
        ensure_that("the writable layer is removed with the pod", !written.exists())
    })
}

fn a_shared_process_namespace() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let spec = PodSpec { id: "shared".into(), share_process_namespace: true, ..PodSpec::default() };
        let pod = fixture.runtime.create_pod(spec).await?;
        pod.start_container(fixture.container("a", "sleep 100")).await?;

        let mut spec = fixture.container("b", "cat /proc/[0-9]*/cmdline");
        spec.log = Some(LogSpec::at(fixture.log_path("b")));
        let (_, log) = fixture.run(&pod, spec).await?;
        ensure_that(&format!("sees the other: {log:?}"), log.contains("sleep"))?;
        equal(fixture.exec(&pod, "a", "exit 4").await?.0, 4)?;
        Ok(pod.delete().await?)
    })
}
