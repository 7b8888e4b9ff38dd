"""A Compose project after its first day: where its data stays, the everyday commands, and Docker's networking."""

import base64
import contextlib
import hashlib
import http.client
import http.server
import json
import tarfile
import threading

import pytest

from harness.bench import GATEWAY, PATIENT_SECONDS, Cluster, http_get, network_of, wait_until
from harness.compose import IDLE, SERVE, Project, build, service
from harness.storage import StorageCluster
from harness.tools import require_variable


def test_bind_mounts_keep_their_data(bench):
    cluster = Cluster(bench, agents=0)
    mounts = ["./data:/data", "./app.ini:/app.ini", "cache:/cache"]
    for name, machine in (("node", cluster["s1"]), ("workstation", bench)):
        project = Project(cluster, name, {"app": service(volumes=mounts)}, machine, volumes={"cache": None})
        project.write("data/db", "a")
        project.write("app.ini", "c")
        assert ("becomes the volume" in project("up").stderr) == (name == "workstation")
        project.sh("app", "echo -n b >>/data/db; echo -n d >>/app.ini; touch /cache/x")
        assert (project.dir / "data/db").read_text() == ("ab" if name == "node" else "a")

        project("down", "-v")
        project.machine = bench if name == "node" else cluster["s1"]
        assert "stays in" in project("up").stderr
        assert project.sh("app", "cat /data/db /app.ini; ls /cache") == "abcd"


@pytest.mark.long
@pytest.mark.parametrize("release", ["SKIFF_RELEASE_0_2", "SKIFF_RELEASE_0_3"])
def test_projects_of_earlier_releases_keep_their_data(bench, release):
    old = require_variable(release)
    cluster = Cluster(bench, agents=1)
    build(cluster, "db:1", "VOLUME /db /library/inner /large/inner")
    mounts = ["./library:/library", "./large:/large", "named:/named", "/anonymous"]
    for name in ("updated", "removed"):
        project = Project(cluster, name, {"app": service(image="db:1", volumes=mounts)}, volumes={"named": None})
        project.write("large/file", "x" * 300_000)
        project("up", binary=old)
        folders = "library/inner large/inner named anonymous db"
        project.sh("app", f"for d in {folders}; do mkdir -p /$d; echo -n $d' ' >/$d/mark; done")

        has_image_volumes = release != "SKIFF_RELEASE_0_2"
        assert has_image_volumes or "would lose /db" in project.rejected("restart")

        project.write("library/new", "x")
        project.machine = cluster["a1"]
        if name == "removed":
            project("down", "-v")
        project("up")
        found = project.sh("app", f"for d in {folders}; do cat /$d/mark; done; true")
        assert found == (folders if name == "updated" else "" if has_image_volumes else "library/inner large/inner")
        assert project.rows()[0]["node"] == "s1"


@pytest.mark.long
def test_a_state_that_cannot_run_stops_nothing(bench):
    cluster = Cluster(bench, agents=1)
    project = Project(cluster, "shop", {"db": service(volumes=["data:/data"])}, volumes={"data": None})
    cluster.kubectl("cordon", "s1")
    project("up")
    cluster.kubectl("uncordon", "s1")
    project.sh("db", "echo rows >/data/a")
    cluster["a1"].spawn("busybox", "httpd", "-f", "-p", "5432", "-h", project.dir)

    original = project.services["db"]
    for services, expected in [
        ({"renamed": original}, "up --remove-orphans"),
        ({"db": {**original, "mem_reservation": "4t"}}, "Insufficient memory"),
        ({"db": {**original, "image": "skiff.local/none"}}, "no such image"),
        ({"db": {**original, "ports": ["5432:5432"]}}, "address already in use"),
        ({"db": service(volumes=["data:/data", "./music:/music"])}, "skiff volume move shop/data --to s1"),
    ]:
        project.services = services
        assert expected in project.rejected("up")
    assert "skiff storage enable" in project.rejected("up", "--storage-class=replicated")

    cluster["s1"].skiff("volume", "move", "shop/data", "--to", "s1")
    project("up")
    assert project.sh("db", "cat /data/a") == "rows"
    assert "already runs on" in project.rejected("-p", "other", "up")


@pytest.mark.long
def test_everyday_commands_and_restart_policies(bench):
    cluster = Cluster(bench, agents=0)
    dockerfile = "RUN printf 'root:x:0:0::/:/bin/sh\\nweb:x:7:7::/:/bin/sh\\n' >/etc/passwd\nVOLUME /db\nENV RELEASE="
    build(cluster, "app:1", dockerfile + "1")
    out = {"volumes": ["./out:/out"]}
    services = {
        "app": service(f"echo started; {IDLE}", image="app:1", depends_on=["seed"]),
        "seed": service("echo -n x >>/out/seed", **out),
        "job": service("echo -n x >>/out/job", restart="no", **out),
        "flaky": service("exit 3", restart="on-failure:1", profiles=["extra"]),
    }
    project = Project(cluster, "shop", services)

    def wait_for_runs(expected):
        wait_until("both exit", lambda: [row["status"] for row in project.rows("seed", "job")] == ["Exited (0)"] * 2)
        assert [(project.dir / "out" / name).read_text() for name in ("seed", "job")] == [expected] * 2

    project("up")
    wait_for_runs("x")
    assert project("ps", "--services").stdout.split() == ["app"]
    assert project("ls", "-q").stdout.split() == ["shop"]
    assert project("config", "--services").stdout.split() == ["app", "job", "seed"]
    assert project("logs", "--since=1h", "--until=0s", "--no-log-prefix", "app").stdout == "started\n"
    assert not project("logs", "--until=1h", "app").stdout

    flags = ("-u", "web", "-w", "/tmp", "-e", "A=b", "app", "sh", "-c", "echo $(id -u) $PWD $A $(cat); exit 4")
    for command in (["exec", "-T"], ["run", "--rm", "--no-deps"]):
        done = project(*command, *flags, input="in", check=False)
        assert (done.stdout, done.returncode) == ("7 /tmp b in\n", 4), done.stderr
    build(cluster, "bare:1", "RUN rm /bin/sh")
    services["bare"] = {"image": "bare:1", "profiles": ["extra"]}
    assert project("run", "--rm", "bare", "cat", input="in\n").stdout == "in\n"
    assert len(project.rows()) == 3

    project.write("in/sub/file", "x" * 3_000_000)
    project("cp", "in", "app:/db/copy")
    project("stop")
    assert not project("ps", "-q").stdout
    project("start")
    wait_for_runs("xx")

    for command, is_replaced in [
        ("up", False),
        ("restart", True),
        ("up --force-recreate", True),
        ("up --no-recreate", False),
    ]:
        before = project.rows("app")
        project(*command.split(), "app")
        assert (project.rows("app") != before) == is_replaced, command
    build(cluster, "app:1", dockerfile + "2")
    project("pull")
    project("up")
    assert project.sh("app", "echo $RELEASE") == "2"
    project("cp", "app:/db/copy/.", "back")
    project("cp", "app:/db/copy/sub/file", "back")
    assert (project.dir / "back/sub/file").read_text() == (project.dir / "back/file").read_text() == "x" * 3_000_000

    project("up", "-d", "flaky")
    wait_until(
        "it gives up", lambda: [(r["status"], r["restarts"]) for r in project.rows("flaky")] == [("Exited (3)", 1)]
    )
    project("down", "-t", "1", "app")
    project("up", "--no-start", "app")
    assert not project.rows("app")
    project("start", "app")
    assert project.sh("app", "ls /db") == ""


@pytest.mark.long
def test_a_restarted_container_keeps_its_files_and_image(bench):
    cluster = Cluster(bench, agents=0)
    build(cluster, "app:1", "ENV RELEASE=1")
    counting = f"echo -n $$RELEASE. >>/starts; {IDLE}"
    services = {
        "db": service(counting, image="app:1", restart="always", volumes=["data:/data", "./db.ini:/db.ini:ro"]),
        "web": service(counting, depends_on={"db": {"condition": "service_started", "restart": True}}),
    }
    project = Project(cluster, "shop", services, volumes={"data": None})

    def wait_for_starts(*expected):
        wait_until(
            f"{expected}", lambda: (project.sh("db", "cat /starts"), project.sh("web", "cat /starts")) == expected
        )

    project.write("db.ini", "old")
    project("up")
    wait_for_starts("1.", ".")
    build(cluster, "app:1", "ENV RELEASE=2")
    project("exec", "db", "kill", "1", check=False)
    wait_for_starts("1.1.", ".")
    project.write("db.ini", "new")
    project("restart", "db")
    assert project.sh("db", "cat /db.ini") == "new"
    wait_for_starts("1.1.1.", "..")
    project("up")
    wait_for_starts("2.", "...")

    project.services = {"web": service(), "test": service("echo verdict; exit 7")}
    project.top = {}
    done = project("up", "--remove-orphans", "--exit-code-from=test", check=False)
    assert (done.returncode, "| verdict" in done.stdout) == (7, True), done.stderr
    assert not project.rows()
    assert "kept the volumes data" in project("down", "-v").stderr


@pytest.mark.long
def test_files_outside_volumes_last_until_docker_would_replace_the_container(bench):
    cluster = Cluster(bench, agents=0)
    machine = cluster["s1"]
    app = service(f"echo -n x >>/starts; {IDLE}", env_file="env", volumes=["./app.ini:/app.ini:ro"])
    project = Project(cluster, "shop", {"app": app})
    project.write("env", "A=1")
    project.write("app.ini", "1")

    def wait_for_starts(count):
        wait_until(f"start number {count}", lambda: project.sh("app", "cat /starts") == "x" * count)

    def reboot():
        machine.power_off()
        machine.boot()
        machine.start()

    project("up")
    steps = [
        lambda: (project("stop"), project("start")),
        lambda: (project("stop"), project("up")),
        lambda: (project.write("app.ini", "2"), project("up")),
        # The successor can reach the node before the deletion does.
        *[lambda: cluster.kubectl("delete", "pods", "--all", "-n", "shop")] * 10,
        reboot,
        lambda: (machine.skiff("node-shutdown"), reboot()),
    ]
    for count, step in enumerate(steps, 2):
        step()
        wait_for_starts(count)

    for step in (lambda: project.write("env", "A=2"), lambda: project("down"), lambda: app.update(tty=True)):
        project.sh("app", "echo old >/starts")
        step()
        project("up")
        wait_for_starts(1)

    layers = "ls /var/lib/skiff/agent/run/kept-layers"
    project("stop")
    wait_until("only the current files remain", lambda: len(machine.sh(layers).stdout.split()) == 1, 120, pause=2)
    project("start")
    wait_for_starts(2)


@pytest.mark.long
def test_services_start_again_on_the_node_that_has_their_files(bench):
    cluster = Cluster(bench, agents=1)
    counting = "echo -n x >>/starts; cat /starts; echo"
    services = {"web": service(f"{counting}; {IDLE}", scale=2), "job": service(counting, restart="no")}
    project = Project(cluster, "shop", services)

    def wait_for_starts(count):
        history = ["x" * start for start in range(1, count + 1) for _ in range(3)]
        wait_until("all have started", lambda: project("logs", "--all", "--no-log-prefix").stdout.split() == history)

    cluster.kubectl("cordon", "a1")
    project("up")
    wait_for_starts(1)
    cluster.kubectl("uncordon", "a1")
    for count, command in enumerate(["start", "up"], 2):
        project("stop")
        project("stop")
        project(command)
        wait_for_starts(count)

    project("up", "--scale", "web=3", "web")
    assert sorted(row["node"] for row in project.rows("web")) == ["a1", "s1", "s1"]


@contextlib.contextmanager
def registry(bench):
    """Serves one image with a VOLUME on the bench's network. Yields a function that puts a release under its tag."""
    with tarfile.open(bench.image()) as archive:
        largest = archive.extractfile(max(archive, key=lambda member: member.size))
        assert largest
        content = largest.read()
    blobs = {}

    def store(data, kind):
        digest = "sha256:" + hashlib.sha256(data).hexdigest()
        blobs[digest] = data
        return {"digest": digest, "size": len(data), "mediaType": f"application/vnd.oci.image.{kind}"}

    def release(number):
        layer = store(content, "layer.v1.tar")
        settings = {"Env": ["PATH=/bin", f"RELEASE={number}"], "Volumes": {"/db": {}}}
        config = {"config": settings, "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
        manifest = {
            "schemaVersion": 2,
            "config": store(json.dumps(config).encode(), "config.v1+json"),
            "layers": [layer],
        }
        blobs["latest"] = json.dumps(manifest).encode()
        store(blobs["latest"], "manifest.v1+json")

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_response(200)
            self.end_headers()

        def do_GET(self):
            self.do_HEAD()
            self.wfile.write(blobs.get(self.path.rsplit("/")[-1], b""))

    with network_of(bench.pid):
        server = http.server.ThreadingHTTPServer((GATEWAY, 5000), Handler)
    threading.Thread(target=server.serve_forever).start()
    try:
        yield release
    finally:
        server.shutdown()
        server.server_close()


@pytest.mark.long
def test_pull_brings_a_new_image_to_every_node(bench):
    flags = [f"--insecure-registry={GATEWAY}:5000"]
    cluster = Cluster(bench, agents=1, server_flags=flags, agent_flags=flags)
    placed = {name: {"placement": {"constraints": [f"node.hostname=={name}"]}} for name in ("s1", "a1")}
    project = Project(
        cluster, "shop", {name: service(image=f"{GATEWAY}:5000/app", deploy=placed[name]) for name in placed}
    )

    def history_after_up():
        project("up")
        return {project.sh(name, "echo -n $RELEASE >>/db/history; cat /db/history") for name in placed}

    with registry(bench) as release:
        release(1)
        assert history_after_up() == {"1"}
        release(2)
        assert history_after_up() == {"11"}
        project("pull")
        assert history_after_up() == {"112"}
    project("stop")
    assert history_after_up() == {"1122"}


@pytest.mark.long
def test_networking_follows_docker(bench):
    cluster = Cluster(bench, agents=1)
    network = {"default": {"name": "front"}}
    labels = {
        "routers.site.rule": "Host(`site.example`)",
        "routers.admin.rule": "Host(`site.example`) && PathPrefix(`/admin`)",
        "routers.admin.middlewares": "sso@file",
        "routers.staff.rule": "Host(`site.example`) && PathPrefix(`/staff`)",
        "routers.staff.middlewares": "login,strip",
        "middlewares.login.basicauth.users": "ann:{PLAIN}secret",
        "middlewares.strip.stripprefix.prefixes": "/staff",
        "services.site.loadbalancer.server.port": "8080",
    }
    vpn = service(
        f"sleep 1; echo up >/shared/vpn; {IDLE}",
        devices=["/dev/net/tun"],
        sysctls=["net.ipv4.conf.all.src_valid_mark=1"],
        healthcheck={"test": "cat /shared/vpn", "interval": "1s", "retries": 60},
        volumes=["shared:/shared"],
        ports=["127.0.0.1:8002:8080"],
    )
    guest = service(
        f"cat /shared/vpn || exit; {SERVE}",
        network_mode="service:vpn",
        depends_on={"vpn": {"condition": "service_healthy"}},
        volumes=["shared:/shared"],
        labels={f"traefik.http.{key}": value for key, value in labels.items()},
    )
    first = Project(cluster, "first", {"vpn": vpn, "guest": guest}, networks=network, volumes={"shared": None})
    ports = ["8001:8080", f"{cluster['a1'].address}:8003:8080"]
    second = Project(cluster, "second", {"web": service(SERVE, ports=ports)}, networks=network)
    first("up", "--traefik")
    second("up")

    assert first.sh("vpn", "true <>/dev/net/tun && cat /proc/sys/net/ipv4/conf/all/src_valid_mark") == "1"
    assert wait_until("the name resolves", lambda: second.sh("web", "wget -qO- http://vpn:8080")) == "hello"
    assert "Name:" in second.sh("web", "nslookup -type=a vpn. 127.0.0.11")

    def status(path, **headers):
        with contextlib.closing(http.client.HTTPConnection(machine.address, timeout=PATIENT_SECONDS)) as connection:
            connection.request("GET", path, headers={"Host": "site.example", **headers})
            return connection.getresponse().status

    for machine in cluster.machines:
        with network_of(machine.pid):
            for target in [("127.0.0.1", 8001), ("127.0.0.1", 8002), (cluster["a1"].address, 8003)]:
                assert wait_until(f"{target} responds", lambda t=target: http_get(*t)) == "hello"
        with network_of(bench.pid):
            with pytest.raises(ConnectionRefusedError):
                http_get(machine.address, 8002)
            wait_until("the Ingress serves", lambda: status("/") == 200)
            assert (status("/admin/x"), status("/staff/")) == (403, 401)
            assert status("/staff/", Authorization="Basic " + base64.b64encode(b"ann:secret").decode()) == 200

    second("down")
    with network_of(cluster["s1"].pid):
        assert http_get("127.0.0.1", 8002, timeout=PATIENT_SECONDS) == "hello"
    assert "repaired" not in cluster["s1"].log()


@pytest.mark.long
def test_a_tenant_deploys_without_access_to_the_host(bench):
    cluster = Cluster(bench, agents=0)
    build(cluster, "db:1", "VOLUME /db")
    cluster.kubectl("create", "namespace", "team")
    cluster.kubectl("label", "namespace", "team", "pod-security.kubernetes.io/enforce=baseline")
    cluster.kubectl("-n", "team", "create", "rolebinding", "ann", "--clusterrole=edit", "--user=ann")
    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json").stdout)
    config["users"][0]["user"]["as"] = "ann"

    original = service(SERVE, image="db:1", volumes=["./data:/data"], ports=["127.0.0.1:8001:8080"])
    project = Project(cluster, "team", {"app": original})
    project.write("kubeconfig", json.dumps(config))
    project.kubeconfig = project.dir / "kubeconfig"
    project.write("data/a", "a")
    assert "may not publish on the nodes' loopback" in project("up").stderr
    with network_of(cluster["s1"].pid), pytest.raises(ConnectionRefusedError):
        http_get("127.0.0.1", 8001)
    project.sh("app", "echo b >/db/b")
    project("restart")
    assert project.sh("app", "cat /data/a /db/b") == "ab"

    for keys in ({"devices": ["/dev/net/tun"]}, {"sysctls": ["net.ipv4.ip_forward=1"]}, {"volumes": ["./new:/new"]}):
        project.services = {"app": {**original, **keys}}
        assert "PodSecurity" in project.rejected("up", "--node=s1")


@pytest.mark.long
@pytest.mark.alone
def test_an_unchanged_file_survives_a_machine_on_replicated_storage(bench):
    cluster = StorageCluster(bench, servers=1, agents=2)
    services = {"db": service(volumes=["data:/data", "logs:/logs"]), "reader": service(volumes=["data:/data:ro"])}
    project = Project(cluster, "shop", services, volumes={"data": None, "logs": None})
    cluster.kubectl("cordon", "s1")
    project("up", "--storage-class=replicated", "--volume-size=128Mi")
    project.sh("db", "echo rows >/data/a; sync -f /data")

    lost = project.rows("db")[0]["node"]
    cluster.power_off(cluster[lost])
    wait_until("both move", lambda: [r["status"] for r in project.rows() if r["node"] != lost] == ["Running"] * 2, 120)
    assert project.sh("reader", "cat /data/a") == "rows"
