"""`skiff alerts`: each format, the secrecy of URLs, and which faults of a cluster cause which messages."""

import json
import re
import time
from pathlib import Path

import pytest

from harness import upgrades
from harness.alerts import alerts, crashing, history, wait_for
from harness.bench import BINARY, GATEWAY, Cluster, service, wait_until, web_pod, workload
from harness.faulty_machine import FaultyMachine
from harness.receiver import JSON_PATH, SECRET, Receiver
from harness.support_bundle import bundle
from harness.tenants import tenant_kubeconfig
from harness.tools import require_variable

# The fixture.
release = upgrades.release

# Longer than a server holds an incident before it sends, and than it waits before it sends the end.
HOLD_SECONDS = 40
HEARTBEAT_PATH = f"/api/push/{SECRET}"
SLACK_PATH = f"/{SECRET}/hooks/{'a' * 26}"
DISCORD_PATH = f"/api/webhooks/1/{SECRET}"
NTFY_PATH = f"/{SECRET}"


@pytest.fixture
def receiver(bench):
    with Receiver(bench) as receiver:
        yield receiver


def failure(cluster, *arguments, **options):
    done = alerts(cluster, *arguments, check=False, **options)
    assert done.returncode == 1, done
    return done.stdout + done.stderr


def listed(cluster):
    return {one["name"]: one for one in json.loads(alerts(cluster, "ls", "-o", "json").stdout)}


def leader_of(cluster):
    members = json.loads(cluster.servers[0].skiff("member", "ls", "-o", "json").stdout)
    return cluster[next(member["name"] for member in members if member["role"] == "leader")]


def restore(machine):
    machine.boot().start()


def check_only_a_working_receiver_is_added(cluster, receiver):
    responses = [
        (404, f"Cannot POST {JSON_PATH}", {}, "HTTP 404"),
        (307, "", {"Location": receiver.url("/elsewhere")}, "redirect"),
    ]
    for status, text, headers, expected in responses:
        with receiver.responding(status, text, headers):
            assert expected in failure(cluster, "add", receiver.url())

    assert "refused" in failure(cluster, "add", f"http://{GATEWAY}:1/{SECRET}")
    assert "must be one word" in failure(cluster, "add", SECRET)
    assert not listed(cluster)
    assert [request.path for request in receiver.rejected] == [JSON_PATH] * 2


@pytest.mark.alone
def test_a_lost_leader_is_one_message_and_its_return_another(bench, receiver):
    cluster = Cluster(bench, servers=3, agents=0)
    leader = leader_of(cluster)
    check_only_a_working_receiver_is_added(cluster, receiver)

    assert f"from {leader.name}" in alerts(cluster, "add", "-", input=receiver.url() + "\n").stdout
    alerts(cluster, "test")
    assert {request.sender for request in receiver.at(JSON_PATH)} == {server.address for server in cluster.servers}
    assert "the cluster has json" in failure(cluster, "rm", receiver.url())

    leader.power_off()
    wait_for(receiver, "firing", leader.name)
    restore(leader)
    wait_for(receiver, "resolved", leader.name)

    assert history(receiver) == [("firing", leader.name), ("resolved", leader.name)]
    for server in cluster.servers:
        assert SECRET not in server.log()
        assert server.run("grep", "-rlF", SECRET, "/var/lib/skiff/server", check=False).stdout == ""


@pytest.mark.long
def test_each_format_follows_its_protocol_and_urls_stay_secret(bench, receiver):
    policy = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "RequestResponse"}]}
    (bench.dir / "policy.json").write_text(json.dumps(policy))
    flags = ["--audit-policy-file", bench.dir / "policy.json", "--audit-log-path=-"]
    cluster = Cluster(bench, agents=0, server_flags=flags)
    server = cluster["s1"]
    server.skiff("log-level", "debug,skiff=trace")

    (bench.dir / "url").write_text(receiver.url(NTFY_PATH).replace("//", f"//user:{SECRET}@"))
    alerts(cluster, "add", "--url-file", bench.dir / "url", "--format=ntfy")
    for path in (JSON_PATH, SLACK_PATH, DISCORD_PATH + "?thread_id=7", HEARTBEAT_PATH + "?status=up"):
        alerts(cluster, "add", receiver.url(path))
    assert set(listed(cluster)) == {"json", "slack", "discord", "ntfy", "heartbeat"}

    with receiver.responding(200, "OK (not found)"):
        assert "HTTP 404" in failure(cluster, "test", "heartbeat")
    tenant = tenant_kubeconfig(cluster, "default")
    for arguments in (["ls"], ["test"], ["rm", "json"], ["add", receiver.url()]):
        assert "cluster-admin" in failure(cluster, *arguments, kubeconfig=tenant)
    server.skiff("log-level", "--reset")

    # The receivers outlast the key that they were encrypted with.
    former_key = json.loads(server.skiff("secrets-encrypt", "status", "-o", "json").stdout)["key"]
    server.skiff("secrets-encrypt", "rotate")
    server.skiff("secrets-encrypt", "forget", former_key)
    server.restart()
    wait_until("the server responds", lambda: listed(cluster))

    cluster.apply(crashing("web"))
    wait_for(receiver, "firing", "web", timeout=240)

    def about_web(path):
        return wait_until(f"{path} gets it", lambda: [one for one in receiver.at(path) if "web" in one.body])[0]

    slack, discord, ntfy = map(about_web, (SLACK_PATH, DISCORD_PATH, NTFY_PATH))
    for text in (slack.json()["text"], discord.json()["content"], ntfy.body):
        assert "Next step: " in text
        assert not re.search(r"[<@*`]|://|evil\.test", text), text
    assert discord.path.endswith("?thread_id=7&wait=true")
    assert ntfy.headers["Authorization"].startswith("Basic ")
    assert ntfy.headers["X-Title"].startswith("Skiff: ")
    assert {(one.method, one.path) for one in receiver.at(HEARTBEAT_PATH)} == {("GET", HEARTBEAT_PATH + "?status=up")}

    assert "/skiff/admin/alerts/add" in server.log()
    assert SECRET not in server.log() + "".join(bundle(server).values()) + json.dumps(cluster.get("/api/v1/events"))

    for name in listed(cluster):
        alerts(cluster, "rm", name)
    assert "skiff alerts add" in failure(cluster, "test")


@pytest.mark.long
def test_alertmanager_shows_an_incident_until_it_is_over(bench, receiver):
    cluster = Cluster(bench, agents=0)
    route = {"receiver": "mock", "group_by": ["..."], "group_wait": "1s", "group_interval": "1s"}
    config = {"route": route, "receivers": [{"name": "mock", "webhook_configs": [{"url": receiver.url("/forwarded")}]}]}
    (bench.dir / "alertmanager.yml").write_text(json.dumps(config))

    # Debian's build reads its default templates from a fixed path.
    program = Path(require_variable("SKIFF_ALERTMANAGER"))
    machine = bench.boot("alertmanager")
    machine.run("mount", "--bind", program.parents[1] / "share", "/usr/share")
    flags = [f"--config.file={bench.dir}/alertmanager.yml", "--storage.path=/var/lib/am", "--cluster.listen-address="]
    machine.spawn(program, *flags)
    wait_until("Alertmanager accepts a test", lambda: alerts(cluster, "add", f"http://{machine.address}:9093"), pause=1)

    def forwarded(status):
        found = [alert for request in receiver.at("/forwarded") for alert in request.json()["alerts"]]
        return [alert for alert in found if alert["status"] == status and "web" in alert["labels"]["incident"]]

    cluster.apply(crashing("web"))
    firing = wait_until("the alert fires", lambda: forwarded("firing"), 240)[0]
    assert firing["labels"]["namespace"] == "default"
    assert "Next step: " in firing["annotations"]["description"]

    def last_update():
        found = json.loads(bench.run("curl", "-s", f"http://{machine.address}:9093/api/v2/alerts").stdout)
        return max(alert["updatedAt"] for alert in found if "web" in alert["labels"]["incident"])

    first_update = last_update()
    wait_until("the alert is repeated", lambda: last_update() > first_update, 120, pause=2)

    cluster.kubectl("delete", "deployment", "web")
    wait_until("the alert is resolved", lambda: len(forwarded("resolved")) == len(forwarded("firing")), 120)


@pytest.mark.long
@pytest.mark.alone
def test_a_survivor_reports_the_lost_quorum_and_stops_the_heartbeat(bench, receiver):
    cluster = Cluster(bench, servers=3, agents=0)
    receiver.add_to(cluster)
    receiver.add_to(cluster, path=HEARTBEAT_PATH)
    wait_until("a heartbeat follows the test", lambda: len(receiver.at(HEARTBEAT_PATH)) > 1)

    leader = leader_of(cluster)
    survivor, other = [server for server in cluster.servers if server is not leader]
    other.power_off()
    leader.power_off()
    wait_for(receiver, "firing", "QuorumLost")
    assert {request.sender for request in receiver.at(HEARTBEAT_PATH)} == {leader.address}
    heartbeats = len(receiver.at(HEARTBEAT_PATH))

    # The survivor remembers what it has sent.
    saved = survivor.data_dir / "server/alerts.json"
    wait_until("it is saved", lambda: '"isAccepted":true' in saved.read_text())
    survivor.restart()
    time.sleep(HOLD_SECONDS + 10)
    assert len(receiver.at(HEARTBEAT_PATH)) == heartbeats
    assert "heartbeat" in survivor.skiff("alerts", "ls").stdout

    restore(leader)
    restore(other)
    wait_for(receiver, "resolved", "QuorumLost")
    assert history(receiver) == [("firing", "QuorumLost"), ("resolved", "QuorumLost")]
    assert len(receiver.at(HEARTBEAT_PATH)) > heartbeats


@pytest.mark.long
@pytest.mark.alone
def test_a_server_that_returns_alone_from_a_power_cut_reports_the_lost_quorum(bench, receiver):
    cluster = Cluster(bench, servers=3, agents=0)
    receiver.add_to(cluster)
    wait_until("it has the receivers", (cluster["s2"].data_dir / "server/alerts.json").exists)

    for server in cluster.servers:
        server.power_off()
    restore(cluster["s2"])
    wait_for(receiver, "firing", "QuorumLost")


@pytest.mark.long
@pytest.mark.alone
def test_messages_outlast_an_outage_of_the_receiver_and_a_restart(bench, receiver):
    cluster = Cluster(bench, agents=1)
    cluster.apply(*(workload("Deployment", f"web{number}", web_pod("a1")) for number in range(5)))
    cluster.wait_for_pods(5)

    with Receiver(bench) as failing:
        receiver.add_to(cluster)
        failing.add_to(cluster, "--name=failing")

        with failing.responding(Receiver.HANG):
            cluster["a1"].power_off()
            wait_for(receiver, "firing", "a1")
            wait_for(receiver, "firing", "failing", timeout=180)
            assert "did not respond" in listed(cluster)["failing"]["failure"]["error"]

            cluster["s1"].restart()
            restore(cluster["a1"])
            wait_for(receiver, "resolved", "a1")

        wait_for(failing, "resolved", "a1")
        wait_for(receiver, "resolved", "failing")

    assert history(failing) == [("firing", "a1"), ("resolved", "a1")]
    assert history(receiver) == [("firing", "a1"), ("firing", "failing"), ("resolved", "a1"), ("resolved", "failing")]


@pytest.mark.long
@pytest.mark.alone
def test_the_only_server_sends_while_its_disk_hangs(bench, receiver):
    cluster = Cluster(bench, agents=0, kind=FaultyMachine)
    receiver.add_to(cluster)

    with cluster["s1"].disk_hung():
        # An idle cluster writes nothing that could hang.
        cluster["s1"].spawn("dd", "if=/dev/zero", "of=/var/lib/write", "count=1", "conv=fsync")
        receiver.wait_for("the disk is reported", lambda one: "DiskStalled" in json.dumps(one["problems"]))

    wait_until("it is over", lambda: history(receiver)[-1][0] == "resolved", 180)
    assert [status for status, _ in history(receiver)] == ["firing", "resolved"]


@pytest.mark.long
@pytest.mark.alone
def test_a_server_that_is_cut_off_is_one_incident(bench, receiver):
    cluster = Cluster(bench, servers=3, agents=0)
    receiver.add_to(cluster)

    with cluster["s3"].partitioned():
        wait_for(receiver, "firing", "s3")
        wait_until("s3 has a message of its own", lambda: "an alert failed" in cluster["s3"].log())

    wait_for(receiver, "resolved", "s3")
    assert history(receiver) == [("firing", "s3"), ("resolved", "s3")]


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("lost", ["", "meta length > 100"], ids=["no-route", "mtu-black-hole"])
def test_a_leader_that_cannot_reach_the_receiver_sends_through_another_server(bench, receiver, lost):
    cluster = Cluster(bench, servers=3, agents=1)
    leader = leader_of(cluster)
    receiver.add_to(cluster)

    chain = f"chain out {{ type filter hook output priority 0; tcp dport {receiver.port} {lost} drop; }}"
    leader.run("nft", f"table inet offline {{ {chain}; }}")
    cluster["a1"].power_off()
    wait_for(receiver, "firing", "a1")

    request = receiver.at(JSON_PATH)[-1]
    assert request.json()["server"] == leader.name and request.sender != leader.address
    assert history(receiver) == [("firing", "a1")]


@pytest.mark.long
@pytest.mark.alone
def test_harmless_events_send_nothing(module_bench, release):
    cluster = upgrades.start_cluster(module_bench, release, servers=3)
    cluster.apply(workload("Deployment", "app", web_pod("a1"), replicas=2), service("app", "10.43.0.80"))
    cluster.wait_for_pods(2, "app")

    with Receiver(module_bench) as receiver:
        receiver.add_to(cluster)
        for machine in (cluster["a1"], leader_of(cluster)):
            with machine.partitioned():
                time.sleep(8)
            time.sleep(HOLD_SECONDS)
            assert history(receiver) == [], f"after a cut of {machine.name}"

        cluster.kubectl("set", "env", "deployment/app", "VERSION=2")
        cluster.kubectl("rollout", "status", "deployment/app")
        upgrades.upgrade(cluster, release("second"))
        cluster["s1"].skiff("drain", "a1", "--delete-emptydir-data")

        time.sleep(HOLD_SECONDS)
        assert history(receiver) == []


@pytest.mark.long
@pytest.mark.alone
def test_an_upgraded_server_sends_while_an_older_one_leads(bench, receiver):
    cluster = Cluster(bench, servers=3, agents=1, binary=require_variable("SKIFF_RELEASE_0_3"))
    leader = leader_of(cluster)
    upgraded = [server for server in cluster.servers if server is not leader]
    for server in upgraded:
        server.restart(binary=BINARY)
        wait_until(f"{server.name} is upgraded", lambda s=server: s.skiff("alerts", "ls"))

    upgraded[0].skiff("alerts", "add", receiver.url())
    assert "older release" in upgraded[0].skiff("alerts", "test", check=False).stdout

    cluster["a1"].power_off()
    wait_for(receiver, "firing", "a1")
    restore(cluster["a1"])
    wait_for(receiver, "resolved", "a1")

    assert leader_of(cluster) is leader
    assert history(receiver) == [("firing", "a1"), ("resolved", "a1")]
