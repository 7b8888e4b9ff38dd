"""`skiff cluster create`, `add` and `remove` against a real sshd. journeys/test_reboot.py has the plain case."""

import contextlib
import json
import os
import pty
import re
import signal
import subprocess
import threading
from pathlib import Path

import pytest

from harness.bench import BINARY, GATEWAY, IMAGE, unprobed_pod, wait_until, web_pod, workload, write_image
from harness.install_command import CONFIG, main_pid, state
from harness.workstation import CreatedCluster, Laptop, SshMachine, Workstation, boot_hosts

pytestmark = pytest.mark.long

TOKEN = re.compile(r"K[0-9a-f]{64}\.")
PASSWORD = "it's $(a) secret"
OTHER_CLUSTER = {
    "apiVersion": "v1",
    "kind": "Config",
    "current-context": "skiff",
    "clusters": [{"name": "skiff", "cluster": {"server": "https://work.invalid"}}],
    "users": [{"name": "skiff", "user": {"token": "work"}}],
    "contexts": [{"name": "skiff", "context": {"cluster": "skiff", "user": "skiff"}}],
}


def rejected(workstation, *arguments, **options):
    done = workstation.skiff("cluster", *arguments, check=False, **options)
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stderr


def members(workstation):
    listed = json.loads(workstation.skiff("member", "ls", "-o", "json").stdout)
    return {member["name"]: member["role"] != "learner" and member["status"] == "up" for member in listed}


def nodes(workstation):
    return workstation.kubectl("get", "nodes", "-o", "jsonpath={.items[*].metadata.name}").stdout.split()


def temporary_folders(machine):
    return machine.sh("find /var/tmp /usr/local -name '.skiff-*'").stdout.split()


@contextlib.contextmanager
def command_lines(bench):
    """Collects the command lines on the workstation and on the machines during the block."""
    seen, stop = set(), threading.Event()
    networks = {Path(f"/proc/{owner.pid}/ns/net").readlink() for owner in (bench, *bench.machines.values())}

    def collect():
        while not stop.wait(0.02):
            for pid in filter(str.isdigit, os.listdir("/proc")):
                with contextlib.suppress(OSError):
                    if Path(f"/proc/{pid}/ns/net").readlink() in networks:
                        seen.add(Path(f"/proc/{pid}/cmdline").read_text(errors="replace"))

    thread = threading.Thread(target=collect)
    thread.start()
    try:
        yield seen
    finally:
        stop.set()
        thread.join()


def on_terminal(workstation, arguments, replies):
    """Runs `skiff` on a terminal, and types each reply after its prompt. Returns the exit code and the screen."""
    master, terminal = pty.openpty()
    command = ["setsid", "--ctty", "--wait", *workstation.command("env", "TERM=xterm", BINARY, *arguments)]
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal) as process:
        os.close(terminal)
        screen, start, replies = "", 0, list(replies)
        # Reading fails once the last process has closed the terminal.
        with contextlib.suppress(OSError), open(master, "r+b", buffering=0) as keyboard:
            while output := keyboard.read(4096):
                screen += output.decode(errors="replace")
                if replies and replies[0][0] in screen[start:]:
                    start = len(screen)
                    keyboard.write(replies.pop(0)[1].encode())
    assert not replies, screen
    return process.returncode, screen


def test_no_host_changes_unless_all_pass_their_checks(bench):
    workstation, machines = boot_hosts(bench, "s1", "s2", "s3")
    s1, s2, s3 = machines
    before = [state(machine) for machine in machines]

    def check(expected, *arguments):
        message = rejected(workstation, "create", *arguments)
        assert all(text in message for text in expected), message
        assert [state(machine) for machine in machines] == before
        assert not any(map(temporary_folders, machines)) and not workstation.kubeconfig.exists()

    check(["starts with -"], "--", "s1", "-v")
    check(["is not a host"], "s1", "s2;true")
    check(["needs at least 3 hosts"], "--servers=3", "s1", "s2")

    # One host key is unknown, one has changed, and one host does not listen.
    workstation.alias("impostor", s1, HostName=s3.address)
    check(["3 problems", "Host key verification failed", "HAS CHANGED"], "s1", s2.address, "impostor", "s3:23")
    check(["alice@s2: cannot become root"], "s1", "alice@s2")

    workstation.alias("twin", s2, Port=2222)
    check(["s2 and twin are the same machine"], "s1", "s2", "twin")
    check(["s1 and s2 both have the name s1"], "s1", "s2,name=s1")
    check(["s2: ", "Not_Valid"], "s1", "s2,name=Not_Valid")
    check(["/etc/policy.yaml does not exist there"], "--audit-policy-file=/etc/policy.yaml", "--audit-log-path=-", "s1")

    def replacing(program, script):
        s3.run("sh", "-c", f"cat >/usr/local/bin/{program}; chmod +x /usr/local/bin/{program}", input=script)
        before[2] = state(s3)

    replacing("uname", '[ "$1" = -m ] && echo aarch64 || /usr/bin/uname "$@"')
    check(["s3: there is no binary for its architecture aarch64; pass --binary skiff-linux-arm64"], "s1", "s3")
    s3.sh("rm /usr/local/bin/uname")
    replacing("date", "echo 86400")
    check(["s3: its clock differs"], "s1", "s3")
    s3.sh("rm /usr/local/bin/date; mount -t tmpfs -o size=1m small /var/tmp")
    before[2] = state(s3)
    check(["s3: copying skiff", "No space left"], "s3")
    check(["s1: the binary does not run there"], "--binary=/usr/bin/false", "s1")

    s3.sh("umount /var/tmp; systemd-run busybox httpd -f -p 2380")
    before[2] = state(s3)
    check(["no host was changed", "s3: ", "port 2380/tcp is in use"], "s1", "s2", "s3")

    plan = workstation.skiff("cluster", "create", "--dry-run", "s1", "s3").stdout
    assert re.search(r"s1: the server s1.*would start skiff-server.*s3: the agent s3", plan, re.DOTALL)
    assert [state(machine) for machine in machines] == before

    workstation.skiff("cluster", "create", "s2")
    assert "s2: it belongs to another cluster" in rejected(workstation, "create", "s1", "s2")
    workstation.skiff("cluster", "create", "s1")
    assert workstation.context() == ("skiff-2", f"https://{s1.address}:6443")
    for command in (("create", "s1", "s2"), ("add", "s2"), ("remove", "s2")):
        assert "s2: it belongs to another cluster" in rejected(workstation, *command)


def test_the_users_ssh_settings_sudo_and_shells(bench):
    workstation = Workstation(bench)
    s1, s2, s3, a1 = machines = [bench.boot(name, SshMachine) for name in ("s1", "s2", "s3", "a1")]
    workstation.kubeconfig.parent.mkdir()
    workstation.kubeconfig.write_text(json.dumps(OTHER_CLUSTER))

    # The workstation knows s1 by a second address, which the certificate must cover.
    outside = GATEWAY + "00"
    s1.sh(f"ip address add {outside}/24 dev eth0; mount -t tmpfs -o noexec tmp /var/tmp")
    workstation.alias("first", s1, HostName=outside, RequestTTY="force", RemoteCommand="tmux")
    workstation.alias("inner", s2, User="alice", ProxyJump="first")
    workstation.trust(s3, f"[{s3.address}]:2222")
    bench.sh("ip address add fd00::1/64 dev bridge0 nodad")
    a1.sh("ip address add fd00::2/64 dev eth0 nodad")
    workstation.trust(a1, "fd00::2")

    s2.allow_sudo(PASSWORD)
    s3.allow_sudo(PASSWORD)
    a1.allow_sudo()
    s2.sh("sed -i '/^alice/s,/bin/sh,/usr/bin/tcsh,' /etc/passwd; echo 'echo -n Welcome' >/home/alice/.tcshrc")

    folder = '/srv/it\'s "my" $(touch made) `data`'
    hosts = ["first", "inner,name=second", f"alice@{s3.address}:2222", "alice@fd00::2,node-label=site=home"]
    create = ["cluster", "create", "--data-dir", folder, "--tls-san=api.example.com", *hosts]
    assert "no terminal to ask on" in rejected(workstation, *create[1:])
    assert on_terminal(workstation, create, [("password on inner", "\x03")])[0] == 1

    replies = [("password on inner", "wrong\n"), ("password on inner", PASSWORD + "\n"), ("previous one", "\n")]
    with command_lines(bench) as seen:
        code, screen = on_terminal(workstation, create, replies)
    assert code == 0 and "has 3 servers and 4 nodes" in screen, screen
    assert PASSWORD not in screen and not TOKEN.search(screen)
    assert any("install\0agent" in line for line in seen)
    assert not [line for line in seen if TOKEN.search(line) or PASSWORD in line]

    assert workstation.context() == ("skiff-2", f"https://{outside}:6443")
    assert "work.invalid" in workstation.kubectl("config", "view", "--minify", "--context=skiff").stdout
    assert nodes(workstation) == ["a1", "s1", "s3", "second"]
    assert workstation.kubectl("get", "nodes", "-l", "site=home", "-o", "name").stdout == "node/a1\n"
    valid_tokens = workstation.skiff("token", "list").stdout
    for machine in (s2, s3, a1):
        assert re.search(r"token: K\w+\.\w+\.(\w+)", machine.run("cat", CONFIG).stdout)[1] not in valid_tokens
    assert "api.example.com" in s1.run("cat", CONFIG).stdout
    for machine in machines:
        machine.run("test", "-e", f"{folder}/agent/node.crt")
        assert not temporary_folders(machine) and not machine.sh("find /made /root /home -name made || :").stdout
    assert a1.sh("journalctl -u sshd -o cat").stdout.count("Accepted publickey") == 2


def test_an_interrupted_creation_continues(bench):
    workstation, machines = boot_hosts(bench, "s1", "s2", "s3", "a1")
    create = ["cluster", "create", "s1", "s2", "s3", "a1"]

    steps = [
        (r"s2 +copying the binary: 50", signal.SIGINT),
        (r"s1 +starting skiff-server", signal.SIGKILL),
        (r"s2 +writing /etc/skiff", signal.SIGINT),
        (r"a1 +starting skiff-agent", signal.SIGKILL),
    ]
    for step, number in steps:
        with workstation.spawn_skiff(*create) as process:
            lines = []
            while not re.match(step, line := process.stdout.readline()):
                assert line, "".join(lines)
                lines.append(line)
            os.killpg(process.pid, number)

    assert "has 3 servers and 4 nodes" in workstation.skiff(*create).stdout
    assert members(workstation) == {"s1": True, "s2": True, "s3": True}
    wait_until("the temporary folders are deleted", lambda: not any(map(temporary_folders, machines)))

    def pids():
        return [main_pid(machine, "agent" if machine.name == "a1" else "server") for machine in machines]

    running = pids()
    repeated = workstation.skiff("cluster", "create", "a1", "s3", "s2", "s1")
    assert pids() == running and "copying" not in repeated.stderr
    assert workstation.context()[0] == "skiff"

    assert "would change the role" in rejected(workstation, *create[1:], "--servers=1")
    workstation.skiff(*create, "--max-pods=17", "--stateful-failover=fence")
    capacities = ("get", "nodes", "-o", "jsonpath={.items[*].status.capacity.pods}")
    wait_until("all nodes have the flag", lambda: workstation.kubectl(*capacities).stdout == "17 17 17 17")


def test_a_cluster_grows_and_shrinks_without_loss(bench):
    workstation, machines = boot_hosts(bench, "s1", "s2", "s3", "s4")
    s1, s2, s3, s4 = machines
    bare = state(s2)

    assert (
        "has 1 server and 2 nodes" in workstation.skiff("cluster", "create", "--overlay=wireguard", "s1", "s2").stdout
    )
    assert "other machines (s2)" in rejected(workstation, "create", "s1", "s3")
    assert "has a machine named s2" in rejected(workstation, "add", "s3,name=s2")
    assert "it has the role agent" in rejected(workstation, "add", "--server", "s2")
    assert "no flag --virtual-ip" in rejected(workstation, "add", "--virtual-ip=172.29.0.99", "s3")
    assert "DELETES THE CLUSTER" in rejected(workstation, "remove", "s1")
    assert "s2 is running" in rejected(workstation, "remove", "--lost", "s2")

    cluster = CreatedCluster(workstation, [s1], [s2])
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    pod = web_pod(prefer="s2")
    pod["volumes"] = [{"name": "scratch", "persistentVolumeClaim": {"claimName": "data"}}]
    cluster.apply(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim},
        workload("StatefulSet", "db", pod),
    )
    assert cluster.wait_for_pods(1)["db-0"]["spec"]["nodeName"] == "s2"
    workstation.skiff("exec", "db-0", "--", "sh", "-c", "echo precious >/scratch/file")

    # The second server is asked for, and the third follows by default.
    assert "has 2 servers" in workstation.skiff("cluster", "add", "--server", "s3").stdout
    assert "has 3 servers" in workstation.skiff("cluster", "add", "s4").stdout
    assert "has 3 servers" in workstation.skiff("cluster", "add", "s4").stdout
    assert "overlay: wireguard" in s4.run("cat", CONFIG).stdout

    assert "ONLY COPY of 1 volume" in rejected(workstation, "remove", "s2") and not cluster.cordoned()
    assert "removed s2" in workstation.skiff("cluster", "remove", "--move-volumes", "--purge", "--yes", "s2").stdout
    assert workstation.skiff("exec", "db-0", "--", "cat", "/scratch/file").stdout == "precious\n"
    assert state(s2) == bare and nodes(workstation) == ["s1", "s3", "s4"]
    assert "not a machine of the cluster" in workstation.skiff("cluster", "remove", "s2").stdout
    workstation.kubectl("delete", "statefulset/db", "pvc/data")
    wait_until("the volume is deleted", lambda: not cluster.get("/api/v1/persistentvolumes")["items"])

    s4.power_off()
    cluster.suspect_quickly(s4)
    wait_until("s4 is lost", lambda: not members(workstation)["s4"] and "s4" not in cluster.ready_nodes())
    assert "LOSE ITS QUORUM" in rejected(workstation, "remove", "s3")
    assert "pass --lost" in rejected(workstation, "remove", "s4")
    assert "has 2 servers and 2 nodes" in workstation.skiff("cluster", "remove", "--lost", "s4").stdout

    # The kubeconfig names the server that leaves.
    workstation.skiff("cluster", "remove", "s1")
    assert workstation.context() == ("skiff", f"https://{s3.address}:6443")
    assert members(workstation) == {"s3": True} and nodes(workstation) == ["s3"]

    # A removal was interrupted after the uninstallation.
    workstation.skiff("cluster", "add", "s2")
    s2.skiff("uninstall", "--yes")
    assert "removed s2" in workstation.skiff("cluster", "remove", "s2").stdout

    assert "nothing was changed" in rejected(workstation, "remove", "--force", "s3", input="no\n")
    assert "no longer exists" in workstation.skiff("cluster", "remove", "--force", "--yes", "s3").stdout
    assert workstation.kubectl("config", "get-contexts", "-o", "name").stdout == ""


def test_a_machine_stays_while_it_has_the_only_copy_of_a_folder_or_an_image(bench):
    workstation, (s1, s2) = boot_hosts(bench, "s1", "s2")
    workstation.skiff("cluster", "create", "--servers=2", "s1", "s2")
    cluster = CreatedCluster(workstation, [s1, s2], [])

    app = {"image": IMAGE, "command": ["sh", "-c", "trap exit TERM; sleep 9999 & wait"], "volumes": ["/srv/shop:/data"]}
    project = workstation.home / "compose.yaml"
    project.write_text(json.dumps({"name": "shop", "services": {"app": app}}))
    s2.sh("mkdir -p /srv/shop; touch /srv/shop/orders")
    workstation.skiff("compose", "-f", project, "up", "-d", "--node", "s2")
    wait_until("the folder is recorded", lambda: "used-folders" in workstation.kubectl("get", "svc", "-Aoyaml").stdout)
    for command in ("stop", "down"):
        workstation.skiff("compose", "-f", project, command)
        assert "ONLY COPY of the folder /srv/shop" in rejected(workstation, "remove", "s2")

    notes = {"name": "scratch", "hostPath": {"path": "/srv/notes", "type": "DirectoryOrCreate"}}
    cluster.apply(workload("Deployment", "notes", web_pod(nodeName="s2", volumes=[notes])))
    cluster.wait_for_pods(1, "notes")
    assert "ONLY COPY of the folder /srv/notes" in rejected(workstation, "remove", "s2")

    # s2 cannot fetch the next image.
    block = f"ip daddr {s1.address} tcp dport 6443 tcp flags syn reject with tcp reset"
    s2.run("nft", f"table ip own {{ chain out {{ type filter hook output priority 0; {block}; }}; }}")
    write_image(bench.dir / "late.tar", "skiff.local/late:1", bytes(1024))
    workstation.skiff("image", "import", bench.dir / "late.tar")
    loss = "s1 has the ONLY COPY of skiff.local/late:1;"
    assert loss in rejected(workstation, "remove", "s1")
    assert loss in s1.skiff("uninstall", input="no\n", check=False).stderr

    def is_reported():
        return "ImagesMissing" in workstation.skiff("status", "-o", "json", check=False).stdout

    wait_until("the missing image is a problem", is_reported, timeout=180)
    s2.run("nft", "delete table ip own")
    wait_until("s2 has fetched it", lambda: not is_reported(), timeout=120)
    assert "removed s1" in workstation.skiff("cluster", "remove", "s1").stdout


def test_a_machine_stays_while_a_workload_fits_on_no_other(bench):
    laptop, (s1, a1) = boot_hosts(bench, "s1", "a1", kind=Laptop)
    laptop.skiff("cluster", "create", "--servers=1", "s1", "a1")
    cluster = CreatedCluster(laptop, [s1], [a1])
    for name, node in [("other", "s1"), ("web", "a1")]:
        pod = unprobed_pod(0, prefer=node)
        pod["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": 8099}]
        cluster.apply(workload("Deployment", name, pod))
        cluster.wait_for_pods(1, name)

    remove = ("remove", "a1", "--delete-emptydir-data")
    assert "no other node has room" in rejected(laptop, *remove)
    plan = laptop.skiff("cluster", *remove, "--force", "--dry-run").stdout
    assert "stops and stays down" in plan and plan.endswith("uninstall Skiff on a1\ndelete a1 from the cluster\n")
    assert not cluster.cordoned() and nodes(laptop) == ["a1", "s1"]

    cluster.kubectl("delete", "deployment", "other", "--cascade=foreground")
    with laptop.spawn_skiff("cluster", *remove):
        wait_until("the drain has begun", cluster.cordoned)
    wait_until("it ends without the command", lambda: cluster.get("/skiff/operations")[0]["awaitsUninstall"])

    assert "removed a1" in laptop.skiff("cluster", *remove).stdout
    assert nodes(laptop) == ["s1"] and cluster.wait_for_pods(1, "web")
