//! A container's processes: nested cgroups, limits, OOM kills, signals, the console and the keyring.

use super::fixture::{Test, ensure_that, equal, with_fixture};
use libtest_mimic::Failed;
use skiff_runtime::{ExecSpec, PodSpec, Resources, Rlimit};

pub const TESTS: &[Test] = &[
    ("processes::exec_and_kill_reach_nested_cgroups", exec_and_kill_reach_nested_cgroups),
    ("processes::exec_has_the_containers_limits", exec_has_the_containers_limits),
    (
        "processes::an_abandoned_exec_leaves_the_first_process_no_child",
        an_abandoned_exec_leaves_the_first_process_no_child,
    ),
    ("processes::an_exec_stays_in_its_containers_cgroup", an_exec_stays_in_its_containers_cgroup),
    ("processes::an_oom_kill_spares_other_containers", an_oom_kill_spares_other_containers),
    ("processes::death_by_a_real_time_signal_is_reported", death_by_a_real_time_signal_is_reported),
    ("processes::the_terminal_is_the_console", the_terminal_is_the_console),
    ("processes::each_pod_has_a_session_keyring", each_pod_has_a_session_keyring),
];

fn exec_and_kill_reach_nested_cgroups() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("nested").await?;
        let mut spec = fixture.container("c", "exec sleep 1000");
        spec.security.privileged = true;
        pod.start_container(spec).await?;

        let nest = "set -e; cd /sys/fs/cgroup
            nest() { mkdir -p $1/a/b; echo 1 >$1/a/b/cgroup.procs; echo 0 >$1/a/b/cgroup.procs; }
            if [ -e cgroup.procs ]; then nest .; echo +memory +cpu +pids >cgroup.subtree_control
            else for d in *; do nest $d; done; fi";
        equal(fixture.exec(&pod, "c", nest).await?.0, 0)?;
        let (_, membership) = fixture.exec(&pod, "c", "cat /proc/self/cgroup").await?;
        equal(membership.contains("0::/a/b"), fixture.runtime.is_unified())?;

        pod.cgroup().child("c/a/b").freeze(true)?;
        pod.signal("c", libc::SIGKILL, true).await?;
        equal(pod.wait_exit("c").await?.exit_code, 137)?;
        Ok(pod.delete().await?)
    })
}

fn exec_has_the_containers_limits() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("limits").await?;
        let mut spec = fixture.container("c", "sleep 1000");
        spec.oom_score_adj = 900;
        spec.rlimits = vec![Rlimit { name: "nofile".into(), soft: 99, hard: 99 }];
        pod.start_container(spec).await?;

        equal(fixture.exec(&pod, "c", "cat /proc/self/oom_score_adj; ulimit -n").await?.1.as_str(), "900\n99\n")?;
        Ok(pod.delete().await?)
    })
}

/// The first process reaps nothing, so each process that it adopted would stay in `/proc`.
fn an_abandoned_exec_leaves_the_first_process_no_child() -> Result<(), Failed> {
    // On cgroup v2, a privileged container's supervisors are outside its cgroup.
    [false, true].into_iter().try_for_each(abandon_execs)
}

fn abandon_execs(is_privileged: bool) -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("orphans").await?;
        let mut spec = fixture.container("c", "exec sleep 1000");
        spec.security.user = "web".into();
        spec.security.privileged = is_privileged;
        pod.start_container(spec).await?;
        let processes = async || Ok::<_, Failed>(fixture.exec(&pod, "c", "cat /proc/[0-9]*/comm; true").await?.1);

        for (script, tty, sleeper_count) in [
            ("sleep 1000; touch /tmp/continued", false, 1),
            ("(sleep 1000 &); sleep 1000 | sh -c 'sleep 1000; true'", false, 3),
            // With job control, each job has its own process group.
            ("set -m; sleep 1000 & sleep 1000; true", true, 2),
        ] {
            let args = ["sh", "-c", script].map(str::to_owned).to_vec();
            let session = pod.exec(ExecSpec { container: "c".into(), args, tty, ..ExecSpec::default() }, tty).await?;
            while processes().await?.matches("sleep").count() <= sleeper_count {}

            drop(session);
            // The command that lists the processes has a supervisor too.
            while processes().await?.matches("skiff-exec").count() > 1 {}
            equal((script, processes().await?.as_str()), (script, "sleep\nskiff-exec\nsh\n"))?;
        }

        equal(fixture.exec(&pod, "c", "test -e /tmp/continued").await?.0, 1)?;
        equal(fixture.exec(&pod, "c", "kill -9 $$").await?.0, 137)?;
        Ok(pod.delete().await?)
    })
}

/// Only its supervisor may be outside, and that ends with the container too.
fn an_exec_stays_in_its_containers_cgroup() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let script = r#"own=$(cat /proc/self/cgroup)
            for pid in $CONTAINER $PPID; do [ "$(cat /proc/$pid/cgroup)" = "$own" ] && echo same || echo other; done"#;

        for (id, host_pid, is_privileged) in [("plain", false, false), ("own", false, true), ("host", true, true)] {
            let pod = fixture.runtime.create_pod(PodSpec { id: id.into(), host_pid, ..PodSpec::default() }).await?;
            let mut spec = fixture.container("c", "exec sleep 1000");
            spec.security.privileged = is_privileged;
            let host_side_pid = pod.start_container(spec).await?;

            let script = format!("CONTAINER={}; {script}", if host_pid { host_side_pid } else { 1 });
            let expected = if is_privileged && fixture.runtime.is_unified() { "same\nother\n" } else { "same\nsame\n" };
            equal((id, fixture.exec(&pod, "c", &script).await?.1.as_str()), (id, expected))?;

            let args = ["sleep", "1000"].map(str::to_owned).to_vec();
            let mut session = pod.exec(ExecSpec { container: "c".into(), args, ..ExecSpec::default() }, false).await?;
            pod.signal("c", libc::SIGKILL, false).await?;
            equal((id, session.wait().await?), (id, 137))?;
            pod.delete().await?;
        }
        Ok(())
    })
}

fn an_oom_kill_spares_other_containers() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let resources = Resources { memory_bytes: 32 << 20, ..Resources::default() };
        let pod = fixture.runtime.create_pod(PodSpec { id: "oom".into(), resources, ..PodSpec::default() }).await?;
        pod.start_container(fixture.container("quiet", "sleep 1000")).await?;

        let mut greedy = fixture.container("greedy", "dd if=/dev/zero of=/dev/null bs=64M count=1; sleep 0.3");
        greedy.oom_score_adj = 1000;
        let (state, _) = fixture.run(&pod, greedy).await?;
        ensure_that("the pod reached its limit", state.oom_killed)?;
        ensure_that("cgroup v2 kills the whole container", state.exit_code == 137 || !fixture.runtime.is_unified())?;

        equal(fixture.exec(&pod, "quiet", "true").await?.0, 0)?;
        Ok(pod.delete().await?)
    })
}

fn death_by_a_real_time_signal_is_reported() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let spec = PodSpec { id: "signals".into(), share_process_namespace: true, ..PodSpec::default() };
        let pod = fixture.runtime.create_pod(spec).await?;
        pod.start_container(fixture.container("c", "exec sleep 1000")).await?;

        equal(fixture.exec(&pod, "c", "kill -40 $$").await?.0, 128 + 40)?;
        pod.signal("c", 37, false).await?;
        equal(pod.wait_exit("c").await?.exit_code, 128 + 37)?;
        Ok(pod.delete().await?)
    })
}

fn the_terminal_is_the_console() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        for (id, user_ranges) in [("host", None), ("mapped", Some(fixture.dir.join("ranges")))] {
            let pod = fixture.runtime.create_pod(PodSpec { id: id.into(), user_ranges, ..PodSpec::default() }).await?;
            let mut spec = fixture.container(id, "echo booting >/dev/console");
            spec.tty = true;

            equal(fixture.run(&pod, spec).await?.1.trim(), "booting")?;
            pod.delete().await?;
        }
        Ok(())
    })
}

fn each_pod_has_a_session_keyring() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let mut lists = Vec::new();
        for id in ["first", "second"] {
            // A user who owns no keys sees only those that it possesses.
            let mut spec = fixture.container(id, "while read serial rest; do echo $serial; done </proc/keys");
            spec.security.uid = Some(54_321);
            spec.security.gid = Some(54_321);
            spec.security.unmasked_proc = true;

            let pod = fixture.pod(id).await?;
            lists.push(fixture.run(&pod, spec).await?.1);
            pod.delete().await?;
        }
        ensure_that(&format!("{lists:?} differ"), lists[0] != lists[1] || !std::fs::exists("/proc/keys")?)
    })
}
