//! A container's processes: nested cgroups, limits, OOM kills, signals, the console and the keyring.

use super::fixture::{Test, ensure_that, equal, with_fixture};
use libtest_mimic::Failed;
use skiff_runtime::{PodSpec, Resources, Rlimit};

pub const TESTS: &[Test] = &[
    ("processes::exec_and_kill_reach_nested_cgroups", exec_and_kill_reach_nested_cgroups),
    ("processes::exec_has_the_containers_limits", exec_has_the_containers_limits),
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
