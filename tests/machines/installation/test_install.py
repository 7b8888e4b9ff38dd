"""`skiff install`, `status` and `uninstall` on machines with systemd."""

import json
import re

import pytest

from harness.bench import BINARY, ROOT, wait_until, web_pod, workload
from harness.install_command import CONFIG, fails, join_flags, main_pid, run_pods, state, status
from harness.systemd_machine import SystemdMachine

FIREWALL = """table inet filter {
    chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established accept; tcp dport 6443 accept; }
    chain forward { type filter hook forward priority 0; policy drop; }
}"""
NETWORK_OF_OTHERS = """ip link add skate type veth peer name skiffle; ip address add 192.0.2.1/32 dev lo
    ip route add unreachable 198.51.100.0/24; ip rule add from 192.0.2.1 table 7; nft add table ip skiffle"""


def test_install_status_and_uninstall(bench):
    server, agent = bench.boot("s1", SystemdMachine), bench.boot("a1", SystemdMachine)
    server.run("nft", FIREWALL)
    agent.sh(f"{NETWORK_OF_OTHERS}; iptables-legacy -P FORWARD DROP")
    before = {machine: state(machine) for machine in (server, agent)}

    assert "would start skiff-server.service" in server.skiff("install", "server", "--dry-run").stdout
    assert state(server) == before[server]
    assert "the server s1 is ready" in server.skiff("install", "server", "--overlay", "vxlan").stdout
    flags = join_flags(server)
    agent.sh(f"cd /srv; {BINARY} install {' '.join(flags)} --overlay vxlan --data-dir 'my data'")
    assert server.skiff("get", "nodes").stdout.count(" Ready") == 2
    config = agent.sh(f"stat -c %a {CONFIG}; cat {CONFIG}").stdout
    assert config.startswith("600\n") and flags[-1] in config and 'data-dir: "/srv/my data"' in config

    pid = main_pid(agent, "agent")
    assert "nothing was changed" in agent.sh("skiff install agent").stdout
    assert "already an agent" in fails(agent, "install", "server")
    assert "installed with the data directory" in fails(agent, "install", "agent", "--data-dir", "/srv/other")
    assert main_pid(agent, "agent") == pid

    run_pods(server, 2)
    shown = status(server)
    assert (shown["role"], shown["leader"], shown["nodeReady"], shown["problems"]) == ("server", "s1", True, [])
    assert shown["pods"] == {"total": 2, "ready": 2} and shown["version"] in server.skiff("--version").stdout
    assert re.search(r"Service: +active .*Node: +Ready\nPods: +1 of 1", agent.skiff("status").stdout, re.DOTALL)

    assert len(set(state(agent)) - set(before[agent])) > 10
    agent.skiff("uninstall", "--yes")
    assert state(agent) == before[agent]

    declined = server.skiff("uninstall", input="no\n", check=False)
    assert declined.returncode != 0 and "DELETES THE CLUSTER" in declined.stdout and main_pid(server, "server")
    assert "kept /var/lib/skiff/agent/volumes" in server.sh("skiff uninstall --yes").stdout
    assert server.sh("cat /var/lib/skiff/agent/volumes/*/file").stdout == "precious\n"
    assert [line for line in state(server) if not line.startswith("/var/lib/skiff")] == before[server]
    for _ in range(2):
        server.skiff("uninstall", "--yes", "--purge")
        assert state(server) == before[server]


@pytest.mark.long
def test_failures_are_reported_early_and_undone(bench):
    server, agent = bench.boot("s1", SystemdMachine), bench.boot("a1", SystemdMachine)
    before = state(agent)
    listener = server.spawn("/bin/busybox", "httpd", "-f", "-p", "2380")
    wait_until("the port is taken", lambda: ":2380" in server.sh("ss -ltn").stdout)
    assert "port 2380/tcp is in use" in fails(server, "install", "server")
    assert listener.poll() is None and not (server.root / "etc/skiff").exists()
    server.sh(f"mkdir /etc/skiff; printf '# Mine.\\r\\nmax-pods: 7 # small\\r\\ntls-san: a.test\\r\\n' >{CONFIG}")
    server.skiff("install", "server", "--peer-port", "2381", "--max-pods", "9")
    config = server.sh(f"cat {CONFIG}").stdout
    assert config == "# Mine.\n# max-pods: 7 # small\nmax-pods: 9\ntls-san: a.test\npeer-port: 2381\n"

    assert "needs --token" in fails(agent, "install", "agent", "--server", server.address)
    flags = join_flags(server)
    assert "for agents" in fails(agent, "install", "server", "--join", *flags[2:])
    assert flags[-1] not in agent.skiff("install", *flags, "--dry-run").stdout
    server.skiff("token", "delete", flags[-1])
    assert re.search(r"exited\n.*log lines.*token", fails(agent, "install", *flags), re.DOTALL)
    assert not main_pid(agent, "agent")
    agent.run("env", f"SKIFF_TOKEN={join_flags(server)[-1]}", BINARY, "install", "agent")

    # The first flag stops the server, and the second only its agent.
    for flag in ("--token-auth-file=/missing", "--node-ip=192.0.2.99"):
        assert "previous settings were restored" in fails(server, "install", "server", flag)
        assert server.sh(f"cat {CONFIG}").stdout == config
        server.skiff("install", "server")
    server.sh(f"sed -i 's/^max-pods: 9/max-pods: 11/' {CONFIG}; skiff install server")
    capacity = ("get", "node", "s1", "-o", "jsonpath={.status.capacity.pods}")
    wait_until("the edit takes effect", lambda: server.skiff(*capacity).stdout == "11")

    agent.power_off()
    agent.boot()
    wait_until("the agent is back after a reboot", lambda: agent.skiff("status"))
    # Without its data directory and its configuration, the node's remains are still found.
    agent.sh("systemctl stop skiff-agent")
    # The data plane outlives the agent, and may create its log file during the removal.
    wait_until("the directories are removed", lambda: agent.sh("rm -rf /var/lib/skiff /etc/skiff"))
    agent.skiff("uninstall", "--yes")
    assert state(agent) == before


@pytest.mark.long
def test_status_reports_lost_quorum(bench):
    first, second, agent = (bench.boot(name, SystemdMachine) for name in ("s1", "s2", "a1"))
    first.skiff("install", "server", "--no-agent")
    second.skiff("install", *join_flags(first, "--server"))
    agent.skiff("install", *join_flags(first))
    assert sorted(server["role"] for server in status(first)["servers"]) == ["leader", "voter"]
    assert status(first)["nodeReady"] is None
    assert "LOSE ITS QUORUM" in second.skiff("uninstall", check=False).stdout

    second.sh("systemctl stop skiff-server")
    assert "service is not running" in status(second)["problems"][0]
    for machine in (first, agent):
        wait_until("the quorum is lost", lambda machine=machine: status(machine)["quorum"] is False)
        shown = machine.skiff("status", check=False)
        assert shown.returncode == 1 and "skiff recover" in shown.stdout
    second.skiff("install", "server")
    wait_until("the agent sees a quorum", lambda: agent.skiff("status"))


@pytest.mark.long
def test_manual_installation_with_environment_files(bench):
    server, agent = bench.boot("s1", SystemdMachine), bench.boot("a1", SystemdMachine)
    before = state(agent)
    server.skiff("install", "server")
    settings = f"SERVER={server.address}:6443\nSKIFF_TOKEN={join_flags(server)[-1]}\nOPTIONS=--data-dir /srv/node\n"
    agent.sh(
        f"""install {BINARY} /usr/local/bin/skiff; cp {ROOT}/docs/systemd/* /etc/systemd/system; mkdir /etc/skiff
        cat >/etc/skiff/agent.env; systemctl enable --now skiff-agent skiff-shutdown""",
        input=settings,
    )
    wait_until("the agent is ready", lambda: agent.skiff("status"))
    assert "agent.env sets --server" in fails(agent, "install", "agent", "--server", "other.test")
    agent.skiff("install", "agent", "--node-label", "a=b")
    wait_until("the label is set", lambda: "a1" in server.skiff("get", "nodes", "-l", "a=b").stdout)
    agent.skiff("uninstall", "--yes")
    assert state(agent) == before


@pytest.mark.long
def test_a_package_keeps_its_files(bench):
    machine = bench.boot("s1", SystemdMachine)
    machine.sh(f"""install {BINARY} /usr/bin/skiff; cd {ROOT}/docs/systemd
        for unit in *; do sed s,/usr/local/bin,/usr/bin, $unit >/usr/lib/systemd/system/$unit; done""")
    before = state(machine)
    machine.sh("skiff install server --data-dir /srv/skiff")
    assert "s1" in machine.sh("skiff get nodes").stdout
    assert machine.sh("find /usr/local/bin /etc/systemd/system -type f -name 'skiff*'").stdout == ""
    assert "nothing was changed" in machine.sh("skiff install server").stdout
    machine.sh("skiff node-shutdown")
    assert "apt remove skiff" in machine.sh("skiff uninstall --yes --purge").stdout
    assert state(machine) == before
    machine.sh("test -x /usr/bin/skiff; test -f /usr/lib/systemd/system/skiff-server.service")


@pytest.mark.long
def test_purge_spares_mounts_other_files_and_the_local_cluster(bench):
    machine = bench.boot("s1", SystemdMachine)
    machine.run("nft", FIREWALL)
    machine.sh("mkdir -p /srv/share /var/lib/old; echo mine | tee /srv/share/file >/var/lib/old/photos.tar.gz")
    machine.sh("touch /var/lib/old/.former-name.unfinished")
    machine.skiff("install", "server", "--backup-dir", "/var/lib/old", "--backup-interval", "1s")
    run_pods(machine, 1)
    wait_until("a backup exists", lambda: len(list((machine.var_lib / "old").glob("*.tar.gz"))) > 1)
    machine.skiff("up", "--agents", "1")
    machine.skiff("image", "import", bench.image())
    machine.skiff("apply", "-f", "-", input=json.dumps(workload("Deployment", "local", web_pod(), replicas=1)))
    pods = wait_until("the local pod runs", lambda: {k: v for k, v in machine.web_servers().items() if "local" in k})
    machine.sh("""cd /var/lib; ln -s /srv/share skiff/agent/link; mount --bind kubelet kubelet || true
        for dir in kubelet/pods/u/volumes/nfs 'skiff/agent/volumes/a disk'; do
            mkdir -p "$dir"; mount --bind /srv/share "$dir"
        done""")
    assert "DELETES the volumes" in machine.skiff("uninstall", "--yes", "--purge").stdout
    left = machine.sh(
        "find /srv /var/lib/old /var/lib/skiff/agent/volumes -type f | sort; findmnt -rno TARGET | grep ^/var/lib/"
    )
    assert left.stdout.splitlines() == [
        "/srv/share/file",
        "/var/lib/old/photos.tar.gz",
        "/var/lib/skiff/agent/volumes/a disk/file",
        r"/var/lib/skiff/agent/volumes/a\x20disk",
    ]
    assert machine.web_servers() == pods and " Ready" in machine.sh("skiff get nodes").stdout
    assert "skiff-cluster-traffic" in machine.sh("nft list ruleset").stdout
    machine.sh("skiff down; skiff uninstall --yes; test ! -e /usr/local/bin/skiff")
    assert "skiff" not in machine.sh("nft list ruleset").stdout


@pytest.mark.long
@pytest.mark.parametrize("folder, flags", [("/var/lib/skiff/backups", []), ("/srv/disk", ["--purge"])])
def test_backups_are_kept_without_purge_or_on_another_mount(bench, folder, flags):
    machine = bench.boot("s1", SystemdMachine)
    machine.skiff("install", "server", "--no-agent", "--backup-dir", folder, "--backup-interval", "1s")
    backup = wait_until("a backup exists", lambda: machine.sh(f"ls {folder}/*").stdout.split())[0]
    wait_until("status shows it", lambda: status(machine)["backup"])
    assert f"keeps the backups in {folder}" in machine.skiff("uninstall", "--yes", *flags).stdout
    machine.skiff("backup", "restore", backup)
    machine.skiff("install", "server")


@pytest.mark.long
def test_standalone_containers_keep_their_network(bench):
    machine = bench.boot("s1", SystemdMachine)
    machine.sh("mkdir -p /srv/image/bin; cp /bin/busybox /srv/image/bin; cd /srv/image; echo mine >index.html")
    machine.sh(f"cd /srv/image; printf 'FROM scratch\\nCOPY . /\\n' >Dockerfile; {BINARY} build -q -t web:1 .")
    machine.skiff("run", "-d", "--name", "web", "web:1", "/bin/busybox", "httpd", "-f", "-h", "/")
    before = state(machine)
    machine.skiff("install", "server", "--no-agent")
    machine.skiff("uninstall", "--yes", "--purge")
    assert state(machine) == before
