"""`skiff reboot` when something is in the way, on small clusters, and in the maintenance window."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.bench import (
    BINARY,
    Cluster,
    Traffic,
    http_get,
    ingress,
    network_of,
    service,
    unprobed_pod,
    wait_until,
    web_pod,
    workload,
)
from harness.installed_cluster import InstalledCluster
from harness.receiver import Receiver
from harness.systemd_machine import SystemdMachine
from harness.tools import require_variable

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def rejection(cluster, *arguments):
    done = cluster.skiff(*arguments, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr


def latest_run(cluster):
    return cluster.get("/skiff/admin/reboot")["run"]


def problem_kinds(cluster):
    return [problem["kind"] for problem in cluster.get("/skiff/health")["problems"]]


def apply_database(cluster, node):
    """One pod with a local volume on this node."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    pod = web_pod(prefer=node)
    pod["volumes"] = [{"name": "scratch", "persistentVolumeClaim": {"claimName": "data"}}]
    cluster.apply(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim},
        workload("StatefulSet", "db", pod),
    )
    assert cluster.wait_for_pods(1, "db")["db-0"]["spec"]["nodeName"] == node


def block_drain(cluster, node):
    """Lasts until the PodDisruptionBudget web is deleted."""
    cluster.apply(workload("StatefulSet", "web", web_pod(prefer=node)))
    cluster.wait_for_pods(1, "web")
    cluster.kubectl("create", "poddisruptionbudget", "web", "--selector=app=web", "--min-available=1")


def test_the_run_outlasts_its_command_and_the_only_server(bench):
    cluster = InstalledCluster(bench, servers=1, agents=2)
    apply_database(cluster, "a1")
    cluster.kubectl("cordon", "a2")
    exclusive = web_pod()
    exclusive["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": 8080}]
    cluster.apply(workload("Deployment", "port", exclusive, replicas=2))
    cluster.wait_for_pods(2, "port")

    plan = cluster.skiff("reboot", "--all", "--dry-run").stdout
    assert "default/db-0, because only its node has the volume" in plan and "the API and failover" in plan
    assert plan.count("no other node has room for it") == 2
    assert "no machine is known to need" in cluster.skiff("reboot", "--needed").stdout
    assert 'no node "a9"' in rejection(cluster, "reboot", "a1", "a9")
    assert "no reboot is in progress" in rejection(cluster, "reboot", "--cancel")
    assert "cluster-admin" in rejection(cluster, "reboot", "a1", "--kubeconfig", tenant_kubeconfig(cluster))
    assert "default/db-0 must keep serving" in rejection(cluster, "reboot", "a1", "--no-downtime")
    assert latest_run(cluster) is None

    with cluster.spawn_skiff("reboot", "--all", "--timeout=2m"):
        wait_until("the run is stored", lambda: latest_run(cluster))
    assert "is in progress" in rejection(cluster, "reboot", "a2")

    wait_until("the first machine reboots without the command", lambda: cluster["a1"].boots == 2)
    assert "rebooted 3 machines" in cluster.skiff("reboot", "--all").stdout
    assert cluster.boots() == [2, 2, 2] and cluster.cordoned() == ["a2"]
    cluster.wait_for_pods(1, "db")
    cluster.wait_for_pods(2, "port")
    assert "for the reboot, about" in cluster.skiff("reboot", "a1", "--dry-run").stdout


def tenant_kubeconfig(cluster):
    """An administrator of the namespace default."""
    cluster.kubectl("create", "rolebinding", "tenant", "--clusterrole=admin", "--serviceaccount=default:default")
    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json").stdout)
    config["users"][0]["user"] = {"token": cluster.kubectl("create", "token", "default").stdout.strip()}
    path = cluster.bench.dir / "tenant.kubeconfig"
    path.write_text(json.dumps(config))
    return path


def test_a_blocked_drain_and_a_machine_that_does_not_return_stop_the_run(bench):
    cluster = InstalledCluster(bench, servers=1, agents=2)
    first = cluster["a1"]
    block_drain(cluster, "a1")

    assert "PodDisruptionBudget web" in cluster.skiff("reboot", "a1", "--dry-run").stdout
    assert "a1 could not be drained" in rejection(cluster, "reboot", "a1", "--timeout=5s")
    assert not cluster.cordoned()
    assert "a1 was not rebooted" in cluster.skiff("reboot", "--cancel").stdout
    cluster.kubectl("delete", "poddisruptionbudget", "web")

    first.returns_from_reboot = False
    with Receiver(bench) as receiver:
        receiver.add_to(cluster)
        assert "a1 did not return" in rejection(cluster, "reboot", "a1", "a2", "--timeout=25s")
        wait_until("it is a problem", lambda: "RebootStopped" in problem_kinds(cluster))
        wait_until("it is an alert", lambda: "reboot --resume" in json.dumps(receiver.messages()), 120)
    assert cluster.boots() == [1, 1, 1] and cluster.cordoned() == ["a1"]

    first.boot()
    assert "rebooted 2 machines" in cluster.skiff("reboot", "--resume").stdout
    assert cluster.boots() == [1, 2, 2] and not cluster.cordoned()
    wait_until("the problem is over", lambda: "RebootStopped" not in problem_kinds(cluster))


def test_a_pod_that_fails_soon_after_a_reboot_stops_the_run(bench):
    cluster = InstalledCluster(bench, servers=1, agents=1)
    for machine in cluster.machines:
        machine.sh("mkdir /run/driver; touch /run/driver/loaded")

    fragile = web_pod()
    fragile["volumes"] = [{"name": "scratch", "hostPath": {"path": "/run/driver", "type": "DirectoryOrCreate"}}]
    command = fragile["containers"][0]["command"]
    command[2] = command[2].replace("sleep 1000000", "[ -e /scratch/loaded ] || { sleep 4; exit 1; }; sleep 1000000")
    tolerant = web_pod("a1", tolerations=[{"operator": "Exists"}])
    cluster.apply(workload("DaemonSet", "fragile", fragile), workload("Deployment", "tolerant", tolerant))
    cluster.wait_for_pods(3)

    assert "tolerations keep it on its node" in cluster.skiff("reboot", "--all", "--dry-run").stdout
    assert "it tolerates the cordon" in rejection(cluster, "drain", "a1", "--delete-emptydir-data")
    cluster.skiff("uncordon", "a1")

    assert "machine a1 did not recover" in rejection(cluster, "reboot", "--all", "--timeout=30s")
    assert cluster.boots() == [1, 2]


def test_the_window_reboots_a_single_machine_once_and_only_while_it_is_open(bench):
    def window(hours_from_now):
        return time.strftime("daily %H:%M 2h UTC", time.gmtime(time.time() + hours_from_now * 3600))

    cluster = InstalledCluster(bench, servers=1, server_flags=("--reboot-window", window(3)))
    machine = cluster["s1"]
    apply_database(cluster, "s1")
    assert "no time zone" in machine.skiff("install", "server", "--reboot-window=Sat 03:00 2h Mars", check=False).stderr

    # It needs a reboot again after every boot.
    unit = "[Service]\nExecStart=touch /run/reboot-required\n[Install]\nWantedBy=multi-user.target\n"
    (machine.root / "etc/systemd/system/needy.service").write_text(unit)
    machine.sh("systemctl enable --now needy; systemctl restart skiff-server")
    wait_until("it needs a reboot", lambda: "reboot s1" in cluster.skiff("reboot", "--needed", "--dry-run").stdout)
    assert latest_run(cluster) is None and "window: from" in cluster.skiff("reboot", "--status").stdout

    # The reboot may end this command.
    machine.skiff("install", "server", "--reboot-window", window(-1), check=False)
    run = wait_until("the run is over", lambda: (run := latest_run(cluster)) and run["isOver"] and run, 240)
    cluster.wait_for_pods(1, "db")

    # A leader looks for such machines as soon as it starts.
    machine.sh("systemctl restart skiff-server")
    wait_until("it needs one again", lambda: "reboot s1" in cluster.skiff("reboot", "--needed", "--dry-run").stdout)
    assert latest_run(cluster) == run and cluster.boots() == [2] and not cluster.cordoned()


def test_no_machine_starts_after_the_window_has_closed(bench):
    cluster = InstalledCluster(bench, servers=1, agents=1)
    block_drain(cluster, "a1")
    for machine in cluster.machines:
        machine.sh("touch /run/reboot-required")

    opened = time.time() // 60 * 60 - 60
    closes = time.time() + 30
    window = time.strftime(f"daily %H:%M {closes - opened:.0f}s UTC", time.gmtime(opened))
    cluster["s1"].skiff("install", "server", "--reboot-window", window)
    wait_until("the first machine is being drained", lambda: cluster.cordoned() == ["a1"])
    wait_until("the window has closed", lambda: time.time() > closes + 1)

    cluster.kubectl("delete", "poddisruptionbudget", "web")
    wait_until("the run is over", lambda: latest_run(cluster)["isOver"], 240)
    assert cluster.boots() == [1, 2] and "s1 was not rebooted" in cluster.skiff("reboot", "--status").stdout


def test_upgrades_older_agents_and_recoveries_hold_a_run_up(bench):
    cluster = InstalledCluster(bench, servers=2, agents=1)
    server = cluster["s1"]
    block_drain(cluster, "a1")

    old = bench.boot("old")
    address = f"{server.address}:6443"
    old.start("agent", "--server", address, "--token", cluster.token(), binary=require_variable("SKIFF_RELEASE_0_3"))
    cluster.wait_for_agent(old)
    assert "node old cannot be rebooted: its agent runs an older release" in rejection(cluster, "reboot", "--all")
    assert "node old runs an older release, 0.3.0, so upgrade first" in rejection(cluster, "drain", "s2")
    assert "node old is left out" in cluster.skiff("reboot", "--needed").stdout
    old.power_off()
    cluster.kubectl("delete", "node", "old")

    # An upgrade renews its Lease, and one that was killed leaves it behind.
    metadata = {"name": "skiff-upgrade", "namespace": "kube-system"}
    cluster.apply({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata})
    lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/skiff-upgrade"
    with Traffic(bench.pid, lambda: cluster.patch(lease, {"spec": {"holderIdentity": str(time.time())}}), 0.5):
        assert "`skiff upgrade` is running" in rejection(cluster, "reboot", "a1")
    cluster.skiff("reboot", "a1", "--dry-run")
    cluster.kubectl("delete", "--raw", lease)

    with cluster.spawn_skiff("reboot", "a1") as command:
        wait_until("the machine is being drained", lambda: cluster.cordoned() == ["a1"])
        assert "machines are being rebooted" in rejection(cluster, "upgrade", "--binary", BINARY)
        assert "machines are being rebooted" in rejection(cluster, "drain", "s2")

        cluster["s2"].power_off()
        server.sh("systemctl stop skiff-server; skiff recover --yes; systemctl start skiff-server")
        assert "the cluster was restored or recovered" in command.communicate(timeout=120)[0]
        assert command.returncode == 1

    cluster.skiff("reboot", "--cancel")
    assert cluster.boots() == [1, 1, 1] and not cluster.cordoned()


def test_a_node_that_shares_its_machine_is_never_rebooted(bench):
    def reason(*flags):
        done = machine.skiff("reboot", "--all", *flags, check=False)
        assert done.returncode != 0 and "nothing was rebooted" in done.stderr, done.stdout + done.stderr
        return done.stderr

    by_hand = Cluster(bench, servers=1, agents=0, kind=SystemdMachine)
    machine = by_hand["s1"]
    by_hand.wait_for_agent(machine)
    assert "not started by the unit" in reason()
    machine.stop()

    machine.skiff("install", "server")
    wait_until("the installed node could reboot", lambda: machine.skiff("reboot", "--all", "--dry-run"))
    machine.run("env", "KUBECONFIG=/root/up", BINARY, "up", "--agents=1", "--dir=/var/lib/up")
    assert "may share its machine" in reason("--kubeconfig=/var/lib/up/kubeconfig")
    assert "shares its machine with another" in reason("--kubeconfig=/var/lib/skiff/server/admin.kubeconfig")
    assert machine.boots == 1


def test_a_reboot_waits_for_a_job_and_outlasts_a_grace_period(bench):
    cluster = InstalledCluster(bench, servers=1, agents=1)
    billing = unprobed_pod(0, prefer="a1", restartPolicy="Never")
    billing["containers"][0]["command"] = ["sh", "-c", "until [ -e /scratch/end ]; do sleep 1; done"]
    spec = {"backoffLimit": 0, "template": {"spec": billing}}
    stubborn = unprobed_pod(0, prefer="a1", terminationGracePeriodSeconds=365 * 86400)
    stubborn["containers"][0]["command"] = ["sleep", "1000000"]
    job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "billing"}, "spec": spec}
    cluster.apply(job, workload("StatefulSet", "stubborn", stubborn))
    cluster.wait_for_pods(2)

    with cluster.spawn_skiff("reboot", "a1", "--timeout=70s") as command:
        wait_until("the drain has begun", lambda: "deletionTimestamp" in cluster.pods()["stubborn-0"]["metadata"])
        cluster.kubectl("exec", "job/billing", "--", "touch", "/scratch/end")
        output = command.communicate(timeout=300)[0]

    assert "rebooted 1 machine" in output and "stubborn-0 has until the timeout to stop" in output, output
    assert cluster.get("/apis/batch/v1/namespaces/default/jobs/billing")["status"]["succeeded"] == 1


def test_a_planned_absence_is_a_notice_and_a_new_problem_stops_the_run(bench):
    cluster = InstalledCluster(bench, servers=1, agents=1)
    machine = cluster["a1"]
    apply_database(cluster, "a1")
    cluster.apply(service("db", "10.43.0.80"), ingress("db"))

    units = machine.root / "etc/systemd/system"
    (units / "www.socket").write_text("[Socket]\nListenStream=80\n[Install]\nWantedBy=sockets.target\n")
    (units / "www.service").write_text("[Service]\nExecStart=sleep infinity\n")
    machine.sh("systemctl enable www.socket")
    machine.returns_from_reboot = False

    def is_off():
        problems = [problem for problem in cluster.get("/skiff/health")["problems"] if "Back" not in problem["kind"]]
        assert {problem["severity"] for problem in problems} <= {"notice", "unknown"}, problems
        return {"MachineLost", "WorkloadDown"} <= {problem["kind"] for problem in problems}

    with cluster.spawn_skiff("reboot", "--all") as command:
        wait_until("the machine and its database are away", is_off, 120)
        machine.boot()
        assert "a1 has returned with a new problem: node a1 serves no Ingress" in command.communicate(timeout=240)[0]
    assert cluster.boots() == [1, 2]


def test_a_firewall_that_starts_at_boot_stops_the_run_at_the_first_machine(bench):
    cluster = InstalledCluster(bench, servers=1, agents=1)
    machine = cluster["a1"]
    cluster.apply(workload("Deployment", "web", web_pod()), service("web", "10.43.0.80"), ingress("web"))
    cluster.wait_for_pods(1)
    with network_of(bench.pid):
        wait_until("the machine serves the site", lambda: http_get(machine.address, host="web"))

    rules = "table inet wall { chain input { type filter hook input priority 0; tcp dport 80 drop; }; }"
    unit = f"[Service]\nType=oneshot\nExecStart=nft '{rules}'\n[Install]\nWantedBy=multi-user.target\n"
    (machine.root / "etc/systemd/system/wall.service").write_text(unit)
    machine.sh("systemctl enable wall")

    assert "its firewall closes port 80" in rejection(cluster, "reboot", "--all", "--timeout=60s")
    assert cluster.boots() == [1, 2]


def test_the_window_skips_a_machine_whose_pod_would_be_lost(bench):
    cluster = InstalledCluster(bench, servers=1, agents=2)
    once = unprobed_pod(0, nodeName="a1", restartPolicy="Never")
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "once"}, "spec": once})
    cluster.wait_for_pods(1)
    for machine in cluster.agents:
        machine.sh("touch /run/reboot-required")

    window = time.strftime("daily %H:%M 2h UTC", time.gmtime(time.time() - 600))
    cluster["s1"].skiff("install", "server", "--reboot-window", window)
    wait_until("the run is over", lambda: (run := latest_run(cluster)) and run["isOver"], 240)
    assert cluster.boots() == [1, 1, 2] and "the pod default/once must not stop" in cluster.skiff("status").stdout

    assert cluster.skiff("reboot", "a1").stdout.endswith("still down: default/once\n")
    wait_until("the problem is over", lambda: "RebootSkipped" not in problem_kinds(cluster))


def test_a_reboot_of_an_older_client_excludes_restores_and_volume_moves(bench):
    cluster = InstalledCluster(bench, servers=1, agents=1)
    apply_database(cluster, "s1")
    block_drain(cluster, "a1")
    backup = bench.dir / "backup.tar.gz"
    cluster.skiff("backup", "create", backup)
    older = (require_variable("SKIFF_RELEASE_0_4"), "reboot", f"--kubeconfig={cluster.kubeconfig}")

    with ThreadPoolExecutor() as pool:
        command = pool.submit(bench.run, *older, "a1", timeout=300)
        wait_until("the machine is being drained", cluster.cordoned)
        assert "machines are being rebooted" in rejection(cluster, "backup", "restore", backup, "--namespace=default")

        volume = cluster.get("/api/v1/persistentvolumes")["items"][0]["metadata"]["name"]
        request = json.dumps({"volumes": [volume], "to": "a1", "dryRun": False})
        move = cluster.kubectl("create", "--raw", "/skiff/admin/volumes/move", "-f", "-", input=request, check=False)
        assert "machines are being rebooted" in move.stderr

        cluster.kubectl("delete", "poddisruptionbudget", "web")
    assert "rebooted 1 machine" in command.result().stdout
