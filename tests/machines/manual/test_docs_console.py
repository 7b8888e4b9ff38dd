"""Runs the ```console blocks of the manual on machines with systemd.

By default, all blocks of a page run in order on an installed server. A page with a procedure gets what its prose
describes: more machines, the reader's own files, a failure. Every block must run or be listed in CANNOT_RUN.
"""

import json
import re
import shlex

import pytest
import yaml

from harness import postgres
from harness.bench import BINARY, GATEWAY, ROOT, SUBNET, network_of, run, wait_until, workload
from harness.docker_hub import docker_hub
from harness.manual import ADMIN_KUBECONFIG, PAGES, Reader, blocks
from harness.systemd_machine import unpacked_trees
from harness.tools import require_programs

pytestmark = pytest.mark.long

# The page, text that identifies the block, and the reason.
CANNOT_RUN = [
    ("README", "cargo run", "builds Skiff and runs this suite"),
    ("README", "skiff cluster create", "needs three rented machines; test_production.py runs it"),
    ("tasks/emergencies", "skiff backup restore", "is a block of tasks/backup-restore, and runs there"),
    ("tasks/client", "cargo install", "builds Skiff"),
    ("tasks/alerts", "ntfy.sh", "needs an account at a receiver; see test_alerts.py"),
    ("tasks/alerts", "--url-file", "needs an account at a receiver; see test_alerts.py"),
    ("tasks/alerts", "hc-ping.com", "needs an account at a receiver; see test_alerts.py"),
    ("tasks/cloudflare", "--proxied", "needs an account at Cloudflare; see test_dns_records.py"),
    ("tasks/dns", "enable cloudflare", "needs an account at Cloudflare; see test_dns_records.py"),
    ("tasks/dns", "enable rfc2136", "needs a name server; test_dns_records.py runs the page's configuration"),
    ("tasks/virtual-ip", "--virtual-ip-program", "needs a provider; test_floating_ip.py runs the page's script"),
    ("tasks/dashboard", "ssh -t", "needs an SSH server"),
    ("tasks/images", "docker login", "needs a Docker daemon"),
    ("tasks/images", "registry.example", "needs an account at another registry"),
    ("tasks/ingress", "--https", "needs a public host name and Let's Encrypt"),
    ("tasks/ingress", "helm install", "needs Traefik's chart and image"),
    ("tasks/logs", "skiff logs", "follows a log without end; see test_kept_logs.py"),
    ("tasks/releases", "history --follow", "needs a running deploy; see test_compose_leader.py"),
    ("tasks/monitoring", "helm install", "needs the chart and images of kube-prometheus-stack"),
    (
        "tasks/replicated-storage",
        "skiff storage enable",
        "needs a Debian mirror; see test_storage_demo in test_docs.py",
    ),
    ("tasks/replicated-storage", "skiff storage add", "needs five machines; see test_storage_maintenance.py"),
    ("tasks/backup-restore", "skiff storage disable", "needs replicated storage; see test_storage_data.py"),
    ("tasks/volumes", "--class replicated", "needs replicated storage; see test_storage_data.py"),
    ("tasks/compose", "--storage-class", "needs replicated storage; see test_compose_lifecycle.py"),
    ("tasks/moving-from-docker", "docker compose stop", "needs a Docker daemon"),
    ("tasks/networking", "firewall-cmd", "needs firewalld and D-Bus"),
]
# test_production.py runs these pages.
RENTED_TUTORIALS = ("tutorials/one-machine", "tutorials/production")
PROCEDURES = {}
YES = "yes\n"
DEPLOY_WEB = """
kubectl create deployment web --image nginx
kubectl expose deployment web --port 80
kubectl rollout status deployment/web --timeout=120s
"""


def runnable_blocks(page):
    excluded = [text for name, text, _ in CANNOT_RUN if name == page]
    return [block for block in blocks(page, "console") if not any(text in block for text in excluded)]


@pytest.mark.parametrize("page", [page for page in PAGES if runnable_blocks(page) and page not in RENTED_TUTORIALS])
def test_procedure_succeeds(page, bench):
    reader = Reader(bench, page)
    for name, text, _ in CANNOT_RUN:
        if name == page:
            reader.take(text)

    with docker_hub(bench):
        if page in PROCEDURES:
            PROCEDURES[page](reader)
        else:
            reader.run_remaining(reader.server())

    assert not set(reader.remaining) & set(runnable_blocks(page)), "add these blocks to the page's procedure"


def test_each_exception_names_one_block():
    for page, text, _ in CANNOT_RUN:
        assert sum(text in block for block in blocks(page, "console")) == 1, (page, text)


def procedure(page):
    return lambda function: PROCEDURES.setdefault(page, function)


def kubeconfig_of(server):
    return server.run("cat", ADMIN_KUBECONFIG).stdout.replace("127.0.0.1", server.address)


def save(machine, path, text):
    machine.sh(f"cd; mkdir -p $(dirname {path}); cat >{path}", input=text)


def save_release(machine, path):
    """Writes a binary whose checksum differs from every other."""
    machine.sh(f"cd; install -D /usr/local/bin/skiff {path}; echo {path} >>{path}")


def wait_for_agent(server, node):
    request = f"kubectl --kubeconfig {ADMIN_KUBECONFIG} get --raw /api/v1/nodes/{node}/proxy/healthz"
    wait_until(f"{node} responds through {server.name}", lambda: server.sh(request))


def deploy_shop(reader, server, **pod):
    """Starts the Deployment shop/web, whose PVC holds a file."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    pod["containers"] = [{"name": "web", "image": "nginx", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]
    pod["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    items = [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim},
        workload("Deployment", "web", pod),
    ]
    save(server, "shop.json", json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    reader.type(server, "kubectl create namespace shop; kubectl -n shop apply -f shop.json")
    reader.type(server, "kubectl -n shop rollout status deployment/web --timeout=120s")
    reader.type(server, "kubectl -n shop exec deployment/web -- sh -c 'echo precious >/data/file'")


def wait_for_shop_data(server):
    read = f"kubectl --kubeconfig {ADMIN_KUBECONFIG} -n shop exec deployment/web -- cat /data/file"
    wait_until("the pod has its data", lambda: server.sh(read).stdout == "precious\n")


@procedure("tasks/cluster")
def cluster_over_ssh(reader):
    reader.values["192.0.2.200"] = f"{SUBNET}.200"
    local_cluster = reader.take("--merge-kubeconfig")
    reader.run_remaining(reader.workstation("host1", "host2", "host3", "host4"))

    reader.values["sudo skiff"] = "skiff"
    assert " Ready" in reader.type(reader.machine("laptop"), local_cluster)


@procedure("tasks/install")
def install(reader):
    s1 = reader.machine("s1")
    architecture = run("dpkg", "--print-architecture").stdout.strip()
    run(ROOT / ".ci/package", architecture, s1.root / "root", BINARY, timeout=600)
    reader.values["skiff_*_amd64.deb"] = f"skiff_*_{architecture}.deb"
    s1.sh("rm /usr/local/bin/skiff")
    reader.run(s1, "dpkg -i")
    reader.run(s1, "skiff install server")

    a1 = reader.machine("a1")
    reader.token(s1)
    reader.run(a1, "skiff install agent")
    reader.run(s1, "skiff status")
    reader.run(s1, "--max-pods")

    # The machines have no SSH server, but can read each other's disks.
    reader.values[f"ssh root@{s1.address} cat /var/lib"] = f"cat {s1.var_lib}"
    assert "a1" in reader.run(reader.machine("workstation"), "ssh root@")
    reader.run(a1, "skiff uninstall", keys=YES)


@procedure("tasks/virtual-ip")
def virtual_ip(reader):
    reader.values["192.0.2.200"] = f"{SUBNET}.200"
    s1 = reader.server()
    assert f"the virtual IP {SUBNET}.200 is on s1" in reader.run(s1, "--virtual-ip")
    reader.run(s1, "--tls-san")

    reader.type(s1, "skiff uninstall", keys=YES)
    assert f"{SUBNET}.200" not in s1.sh("ip address").stdout


@procedure("tasks/offline-install")
def offline_install(reader):
    laptop = reader.machine("laptop")
    reader.run(laptop, "skiff build")

    s1 = reader.machine("s1")
    s1.sh(f"rm -r /etc/skiff; cp {laptop.root}/root/nginx.tar /root; ip route delete default")
    reader.values["install server"] = f"install server --node-ip {s1.address} --advertise {s1.address}"
    reader.run_remaining(s1)

    reader.type(s1, "kubectl expose deployment web --port 80")
    request = f"kubectl --kubeconfig {ADMIN_KUBECONFIG} exec deployment/web -- timeout 5 wget -qO- http://web/"
    wait_until("the Service responds", lambda: s1.sh(request))


@procedure("tasks/moving-from-k3s")
def moving_from_k3s(reader):
    old = reader.server("old")
    deploy_shop(reader, old)
    reader.type(old, "kubectl -n shop expose deployment web --port 80")
    reader.type(old, "kubectl -n shop create ingress web --class traefik --rule '/*=web:80'")

    new = reader.server("new")
    save(new, "k3s.yaml", kubeconfig_of(old))
    reader.run_remaining(new)
    wait_for_shop_data(new)
    wait_until("the Ingress serves", lambda: new.run("curl", "-f", new.address))


def grant_shop(server, laptop):
    credential = server.skiff("compose", "-p", "shop", "access", "grant", "dev", "--server", server.address).stdout
    save(laptop, ".kube/config", credential)


@procedure("tasks/restore-points")
def restore_points(reader):
    laptop = reader.machine("laptop")
    grant_shop(reader.server(), laptop)
    web = {"image": "nginx", "volumes": ["database:/database", "uploads:/uploads"]}
    project = {"name": "shop", "services": {"web": web}, "volumes": {"database": None, "uploads": None}}

    def in_service(script):
        return reader.type(laptop, f"skiff compose exec -T web sh -c {shlex.quote(script)}").strip()

    save(laptop, "compose.yaml", json.dumps(project))
    reader.type(laptop, "skiff compose up")
    in_service("echo rows >/database/table; echo picture >/uploads/1")
    web["pre_start"] = [{"command": "rm /database/table /uploads/1"}]
    save(laptop, "compose.yaml", json.dumps(project))
    reader.type(laptop, "skiff compose up")

    reader.values["20300131-140002"] = re.search(r"\S+-before-2", reader.run(laptop, "restore-points"))[0]
    reader.run(laptop, "--as old_uploads")
    assert reader.type(laptop, "cat old/1").strip() == "picture"

    reader.run(laptop, "rollback --data", keys=YES)
    in_service("rm /database/table")
    reader.run(laptop, "database", keys=YES)
    assert in_service("cat /database/table /uploads/1").split() == ["rows", "picture"]


@procedure("tasks/sites")
def sites(reader):
    s1, laptop = reader.server(), reader.machine("laptop")
    grant_shop(s1, laptop)
    save(laptop, "compose.yaml", "name: shop\n" + blocks(reader.page, "yaml")[0].replace("203.0.113.0", f"{SUBNET}.0"))
    reader.type(laptop, "skiff compose env set STAGING_LOGIN=ann:sesame; skiff compose up")

    def status(*flags):
        request = ("curl", "-so/dev/null", "-w%{http_code}", "-HHost: staging.example.com", s1.address)
        return reader.bench.run(*request, *flags).stdout

    reader.run(laptop, "maintenance on")
    assert (status(), status("-uann:sesame")) == ("401", "200")

    recent, following = reader.take_commands("compose requests")
    assert f"{GATEWAY} 401" in reader.type(laptop, recent)
    reader.type(laptop, f"timeout 3 {following} || test $? = 124")


@procedure("tasks/moving-from-docker")
def moving_from_docker(reader):
    laptop = reader.workstation("old")
    grant_shop(reader.server(), laptop)
    old = reader.bench.machines["old"]
    uploads = "/var/lib/docker/volumes/shop_uploads/_data"
    save(old, "/srv/shop/compose.yaml", blocks(reader.page, "yaml")[0])
    for path in ("/srv/shop/.env", "/srv/shop/config/site", f"{uploads}/2030/picture"):
        save(old, path, "A=1\n")
    old.sh(f"chown -R 33:34 {uploads}; chmod 750 {uploads}/2030")

    reader.run_remaining(laptop)
    seen = reader.type(laptop, "skiff compose exec -T web sh -c 'cat /config/site; stat -c %u:%g:%a /uploads/2030'")
    assert seen.split() == ["A=1", "33:34:750"]
    assert "33/34" in reader.type(laptop, "tar --numeric-owner -tvf uploads.tar.gz ./2030/picture")


@procedure("tasks/databases")
def databases(reader):
    s1 = reader.server()
    s1.skiff("image", "import", postgres.build_image_with_tools(reader.bench.dir, "postgres:16"))
    s1.skiff("image", "import", postgres.image_of_the_day(reader.bench.dir))
    laptop = reader.machine("laptop")
    grant_shop(s1, laptop)
    base, earlier, archiving, past, upgraded = blocks(reader.page, "yaml")

    def edit(*parts):
        """Later parts replace the keys of a service or volume."""
        project = yaml.safe_load(base)
        for part in map(yaml.safe_load, parts):
            for section, entries in part.items():
                for name, keys in entries.items():
                    project[section].setdefault(name, {}).update(keys or {})
        save(laptop, "compose.yaml", json.dumps(project))

    def query(sql):
        return reader.type(laptop, f"skiff compose exec -T db psql -U postgres -qAtc {shlex.quote(sql)}").strip()

    edit()
    reader.type(laptop, "skiff compose env set DB_PASSWORD=marlin; skiff compose up")
    query("create table orders (n int primary key); insert into orders values (1)")
    reader.run(laptop, "port-forward")
    with network_of(laptop.pid):
        client = (postgres.INSTALLATION / "bin/psql", "postgresql://postgres:marlin@127.0.0.1:15432")
        assert run(*client, "-Atc", "select n from orders").stdout == "1\n"

    reader.run(laptop, ">shop.dump")
    query("delete from orders")
    restore = reader.take("<shop.dump")
    reader.type(laptop, restore)
    assert query("select sum(n) from orders") == "1"

    edit("services: {web: {pre_start: [command: 'true']}}")
    reader.type(laptop, "skiff compose up")
    query("drop table orders")
    reader.run(laptop, "rollback --data", keys=YES)
    assert query("select sum(n) from orders") == "1"

    query("delete from orders; insert into orders values (10)")
    edit(earlier)
    reader.values["POINT"] = reader.type(laptop, "skiff compose restore-points --quiet 2>/dev/null").strip()
    reader.run(laptop, "--as earlier")
    assert query("select sum(n) from orders") == "11"

    edit(archiving)
    reader.run(laptop, "pg_basebackup")
    query("insert into orders values (2)")
    moment = query("select now()")
    query("delete from orders")
    edit(archiving, past.replace("2030-01-31 14:05:00+00", moment))
    reader.run(laptop, "pg_switch_wal")
    reader.type(laptop, restore.replace("shop.dump", "past.dump"))
    assert query("select sum(n) from orders") == "13"

    reader.run(laptop, ">upgrade.sql")
    edit(upgraded)
    reader.run(laptop, "<upgrade.sql")
    assert query("select sum(n), current_setting('server_version_num')::int / 10000 from orders") == "13|17"


@procedure("tasks/high-availability")
def high_availability(reader):
    s1 = reader.server()
    s2 = reader.machine("s2")
    reader.token(s1, "--server")
    reader.run(s2, "--join 192.0.2.10")
    s3 = reader.server("s3", join=s1)
    a1 = reader.agent("a1", join=s1)

    for machine, command in zip((s1, s3, s1), reader.take_commands("kubectl drain"), strict=True):
        reader.type(machine, command, keys=YES)
    assert "s3" not in reader.type(s1, "skiff member ls; kubectl get nodes")

    for machine in (s1, s2, a1):
        machine.sh("ip -4 address flush dev eth0")
    for machine in (s1, s2, a1):
        machine.address = f"{SUBNET}.{machine.octet + 100}"
        machine.sh(f"ip address add {machine.address}/24 dev eth0; ip route add default via {GATEWAY}")
    reader.values["198.51.100.10"] = s1.address
    for machine, command in zip((s2, a1), reader.take_commands("198.51.100.10"), strict=True):
        reader.type(machine, command)
    wait_for_agent(s1, "a1")

    with s2.partitioned():
        wait_until("s1 has no quorum", lambda: re.search(r"Quorum: +lost", s1.skiff("status", check=False).stdout))
        reader.run(s1, "skiff recover", keys=YES)
        wait_for_agent(s1, "a1")
    reader.run(s2, "start-empty", keys=YES)
    reader.type(s2, f"skiff install server --join {s1.address} --token {reader.token(s1, '--server')}")
    assert "s2" in reader.type(s1, "skiff member ls")


@procedure("tasks/upgrade")
def upgrade(reader):
    s1 = reader.server()
    by_hand = re.search(r"install -m 755 (\S+)", "".join(blocks(reader.page, "console")))[1]
    for binary, text in (("skiff", "--dry-run"), (by_hand, "daemon-reload")):
        save_release(s1, binary)
        reader.run(s1, text)
        wait_for_agent(s1, "s1")
        reader.type(s1, f"cmp {binary} /proc/$(systemctl show -P MainPID skiff-server)/exe")


@procedure("tasks/backup-restore")
def backup_restore(reader):
    s1 = reader.server()
    s2 = reader.server("s2", join=s1)
    deploy_shop(reader, s1, nodeSelector={"kubernetes.io/hostname": "s2"})
    reader.run(s1, "keygen")
    s1.power_off()
    s2.power_off()

    new_s1 = reader.machine("new-s1")
    new_s2 = reader.machine("new-s2")
    for old, new in ((s1, new_s1), (s2, new_s2)):
        new.sh(f"hostname {old.name}; cd {s1.root}/root; cp cluster.tar.gz.age backup.key /root")
    reader.run(new_s1, "skiff install server")
    reader.run(new_s2, "--volumes-only")
    reader.type(new_s2, f"skiff install server --join {new_s1.address} --token {reader.token(new_s1, '--server')}")
    wait_for_shop_data(new_s1)


@procedure("tasks/compose")
def compose(reader):
    s1 = reader.server()
    laptop = reader.machine("laptop")
    save(laptop, ".kube/config", kubeconfig_of(s1))
    for machine in (laptop, s1):
        save(machine, "compose.yaml", "{name: notes, services: {app: {image: nginx, volumes: ['./data:/data']}}}")
    reader.type(laptop, "skiff compose up; skiff compose exec -T app sh -c 'echo kept >/data/note'")

    reader.run(s1, "--rebind")
    reader.type(s1, "skiff compose exec -T app mv /data/note /data/moved")
    assert s1.sh("cat /root/data/moved").stdout == "kept\n"


@procedure("tasks/nodes")
def nodes(reader):
    s1 = reader.server()
    a1 = reader.machine("a1")
    reader.token(s1)
    reader.run(a1, "--node-label")
    assert "a100" in reader.type(s1, "kubectl get nodes -l disk=ssd -o jsonpath={..taints}")

    reader.run(a1, "--eviction-soft")
    reader.values["NAME"] = "a1"
    reader.run_remaining(s1)


@procedure("tasks/certificates")
def certificates(reader):
    s1 = reader.server()
    reader.agent("a1", join=s1)
    for text in ("ca rotate", "--issue", "--finish", "token-key rotate", "token-key retire"):
        reader.run(s1, text, keys=YES)

    reader.values["KEY"] = re.search(r"\b[0-9a-f]{8,}\b", reader.type(s1, "skiff secrets-encrypt status"))[0]
    reader.run_remaining(s1)
    wait_for_agent(s1, "a1")


@procedure("tasks/manifests")
def manifests(reader):
    s1 = reader.server()
    save(s1, "monitoring.yaml", "{apiVersion: v1, kind: Namespace, metadata: {name: monitoring}}")
    reader.run_remaining(s1)
    wait_until("the file is applied", lambda: s1.skiff("get", "namespace", "monitoring"))


def add_staging_context(reader, server, path):
    save(server, path, kubeconfig_of(server))
    kubectl = f"kubectl --kubeconfig {path} config"
    reader.type(server, f"{kubectl} rename-context $({kubectl} current-context) staging; KUBECONFIG={path}")


@procedure("tasks/users")
def users(reader):
    s1 = reader.server()
    reader.type(s1, DEPLOY_WEB)
    add_staging_context(reader, s1, "~/.kube/staging")
    for name, kind in (("authentication", "AuthenticationConfiguration"), ("audit", "Policy")):
        (example,) = (block for block in blocks(reader.page, "yaml") if f"kind: {kind}\n" in block)
        save(s1, f"/etc/skiff/{name}.yaml", example.replace("sso.example.com", GATEWAY))

    reader.run_remaining(s1)
    wait_until("requests are audited", lambda: s1.sh("test -s /var/log/skiff/audit.log"))


@procedure("tasks/dashboard")
def dashboard(reader):
    s1 = reader.server()
    add_staging_context(reader, s1, "~/.kube/config")
    reader.run_remaining(s1)


@procedure("tasks/networking")
def networking(reader):
    s1 = reader.machine("s1")
    a1 = reader.machine("a1")
    s1.sh("ip address add 2001:db8::10/64 dev eth0 nodad")
    a1.sh("ip address add 2001:db8::11/64 dev eth0 nodad")
    reader.values["192.0.2.11"] = a1.address

    install_server, install_agent = reader.take_commands("--cluster-cidr")
    reader.type(s1, f"{install_server}; export KUBECONFIG={ADMIN_KUBECONFIG}")
    reader.token(s1)
    reader.type(a1, install_agent)
    assert reader.run(s1, "podCIDRs").count("/64") >= 2

    run("env", "-C", unpacked_trees()[0], "cp", "-r", "--parents", "etc/ufw", "etc/default/ufw", s1.root)
    reader.run_remaining(s1)


@procedure("tasks/ingress")
def ingress(reader):
    reader.values["192.0.2.240"] = f"{SUBNET}.240"
    reader.run_remaining(reader.server())


@procedure("tasks/images")
def images(reader):
    s1 = reader.server()
    reader.type(s1, "echo FROM nginx | skiff build -t web:1 --output web.tar -")
    reader.run_remaining(s1)


@procedure("tasks/building")
def building(reader):
    s1 = reader.server()
    save(s1, "shop/Dockerfile", "FROM nginx")
    save(s1, "shop/compose.yaml", "services: {web: {build: .}}")
    reader.type(s1, f"cd shop\n{reader.take('skiff compose up --build')}cd")

    choice = reader.take("skiff.dev/builder=true")
    reader.run_remaining(s1)
    reader.values |= {"node big": "node s1 --overwrite", "node db": "node s1 --overwrite"}
    reader.type(s1, choice)


@procedure("tasks/containers")
def containers(reader):
    reader.run(reader.machine("laptop"), "skiff run -d", keys="exit\n")


@procedure("reference/configuration")
def configuration(reader):
    s1 = reader.server()
    s2 = reader.server("s2", join=s1)
    for machine, command in zip((s1, s2), reader.take_commands("--stateful-failover"), strict=True):
        reader.type(machine, command)

    request = f"kubectl --kubeconfig {ADMIN_KUBECONFIG} get --raw /skiff/admin/settings"
    wait_until("s2 has the setting", lambda: "fence" in s2.sh(request).stdout)


@procedure("reference/scheduling")
@procedure("reference/failover")
def inspection(reader):
    s1 = reader.server()
    deploy_shop(reader, s1)
    reader.type(s1, "kubectl run web --image nginx")
    reader.values |= {"POD": "web"} | dict.fromkeys(("NODE", "NAME", "pi-4", "worker-1"), "s1")
    reader.run_remaining(s1)


@procedure("reference/store")
def store(reader):
    require_programs("etcdctl")
    reader.run(reader.machine("single"), "greeting")
    reader.run_remaining(reader.machine("replicated"))
