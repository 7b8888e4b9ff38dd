"""`skiff backup restore --name`: a copy has its own data, and takes nothing from its original."""

import http.client
import json

import pytest

from harness import bench as manifests
from harness.bench import IMAGE, Cluster, http_get, network_of, wait_until, web_pod, workload
from harness.compose import IDLE, Project, service
from harness.live_restore import COPY, FILE, back_up, in_copy, reads, restore
from harness.tenants import in_namespace
from harness.volumes import rejected


def items(cluster, namespace, kinds):
    return json.loads(cluster.kubectl("-n", namespace, "get", kinds, "-o", "json").stdout)["items"]


def page(cluster, port=80, host=None):
    """The body of the response, or nothing if the port is closed."""
    connection = http.client.HTTPConnection(cluster["s1"].address, port, timeout=40)
    with network_of(cluster.bench.pid):
        try:
            connection.request("GET", "/", headers={"Host": host or "other.example"})
            return connection.getresponse().read().decode()
        except ConnectionError:
            return ""
        finally:
            connection.close()


def site(host, port, **keys):
    script = f"hostname -i >>/data/writers; httpd -p 8080 -h /data; {IDLE}"
    route = {"x-skiff": {"host": host, "https": False}}
    return service(script, ports=[f"{port}:8080"], volumes=["./data:/data", "uploads:/uploads"], **route, **keys)


def test_a_copy_takes_neither_the_site_nor_the_folder(bench):
    cluster = Cluster(bench, agents=0)
    production = site("shop.example", 8000, environment={"MAIL": "smtp://web.shop"})
    shop = Project(cluster, "shop", {"web": production}, volumes={"uploads": {"name": "files"}})
    shop.write("data/index.html", "yesterday")
    shop("up")
    shop.sh("web", "echo photo >/uploads/a")
    account = "--serviceaccount=skiff-deployers:shop.ci"
    cluster.kubectl("-n", "shop", "create", "rolebinding", "skiff:deployer:ci", "--clusterrole=skiff:deployer", account)
    back_up(cluster)
    shop.write("data/index.html", "today")
    assert {row["size"] for row in json.loads(cluster["s1"].skiff("volume", "ls", "-ojson").stdout)} == {"0Gi", "10Gi"}

    output = restore(cluster, *COPY)
    assert "left out the host shop.example" in output and "left out port 8000" in output
    assert "`skiff compose -p staging up`" in output and "web.shop still leads to the original" in output
    assert "skiff:deployer" not in cluster.kubectl("-n", "staging", "get", "rolebindings").stdout
    found = wait_until("the copy runs", lambda: in_copy(shop, "web", "cat /uploads/a /data/index.html"))
    assert found == "photo\nyesterday"
    assert cluster["s1"].sh("stat -c %a /var/lib/skiff-copies").stdout == "700\n"

    # Production's own file, in its own folder, while it is down.
    shop("down")
    shop.services["web"] = site("shop.example", 8000)
    assert "left out the host shop.example" in shop("-p", "staging", "up").stderr
    assert in_copy(shop, "web", "echo $MAIL") == ""
    assert "yesterday" not in (page(cluster, host="shop.example"), page(cluster, 8000))
    assert len((shop.dir / "data/writers").read_text().splitlines()) == 1

    shop("up")
    shop.services["web"] = site("staging.example", 8001)
    shop("-p", "staging", "up")
    assert [page(cluster, host=f"{name}.example") for name in ("shop", "staging")] == ["today", "yesterday"]
    wait_until("each has its port", lambda: [page(cluster, port) for port in (8000, 8001)] == ["today", "yesterday"])

    pods = shop.rows()
    shop("-p", "staging", "rollback")
    assert not items(cluster, "staging", "ingresses")
    shop("-p", "staging", "down", "-v")
    assert not items(cluster, "staging", "pvc")
    assert shop.rows() == pods and shop.sh("web", "cat /uploads/a /data/index.html") == "photo\ntoday"


@pytest.mark.long
def test_a_copy_stays_apart_on_later_days(bench):
    cluster = Cluster(bench, agents=0)
    services = {
        "web": site("shop.example", 8000, build="image", image="shop:1", networks=["proxy"]),
        "reader": service(image="shop:1", volumes=["./data:/data:ro", "./app.ini:/app.ini"], networks=["proxy"]),
        "batch": service(restart="no"),
    }
    top = {"volumes": {"uploads": {"name": "${COMPOSE_PROJECT_NAME}_files"}}, "networks": {"proxy": {"name": "proxy"}}}
    shop = Project(cluster, "shop", services, **top)
    for path, text in {"data/index.html": "monday", "app.ini": "a", "image/Dockerfile": f"FROM {IMAGE}"}.items():
        shop.write(path, text)
    shop("up")
    shop.sh("web", "echo photo >/uploads/a")
    back_up(cluster)
    shop.write("data/index.html", "tuesday")

    output = restore(cluster, *COPY)
    assert "left out the shared network proxy" in output and "`skiff compose -p staging start batch`" in output
    wait_until("the copy runs", lambda: in_copy(shop, "reader", "wget -qO- web:8080; echo b >>/app.ini") == "monday")
    assert (shop.dir / "app.ini").read_text() == "a"
    repeated = restore(cluster, *COPY)
    assert "create" not in repeated and "suspended" not in repeated and "already has keep their hosts" in repeated
    assert "--volume" not in repeated and "keep the data of staging/shop-files; for other data, delete" in repeated
    shop("-n", "staging", "start", "batch")
    assert in_copy(shop, "batch", "echo runs") == "runs"

    # The copy's build does not reach production, and a second `up` changes nothing.
    pods = shop.rows()
    shop.write("image/Dockerfile", f"FROM {IMAGE}\nENV EDITION=next")
    shop("-p", "staging", "build")
    shop("-p", "staging", "up")
    assert in_copy(shop, "reader", "echo $EDITION; cat /data/index.html") == "next\nmonday"
    assert in_copy(shop, "web", "cat /uploads/a") == "photo"
    assert "deploying release" not in shop("-p", "staging", "up").stderr
    shop("up")
    assert shop.rows() == pods

    # A proxy on the shared network never finds the copy, and a host that is newer than the backup stays free.
    edge = Project(cluster, "edge", {"proxy": service(networks=["proxy"])}, networks=top["networks"])
    edge("up")
    wait_until("the proxy reaches production", lambda: edge.sh("proxy", "wget -qO- web:8080") == "tuesday")
    services["web"]["x-skiff"]["host"] = "new.example"
    shop("up")
    shop("down")
    assert "left out the host new.example" in shop("-p", "staging", "up").stderr
    assert edge.sh("proxy", "timeout 5 wget -qO- web:8080; true") == ""
    assert "has the Compose project" in rejected(cluster, "backup", "restore", FILE, "-n", "shop", "--name=edge")

    # The next copy has the newer data, here of a project that is down.
    cluster.kubectl("delete", "namespace", "staging")
    back_up(cluster)
    restore(cluster, *COPY)
    assert "left out the host new.example" in shop("-p", "staging", "up").stderr
    assert in_copy(shop, "web", "cat /data/index.html; echo -n copy >/data/index.html") == "tuesday"

    cluster.kubectl("delete", "namespace", "shop")
    shop("-p", "staging", "up")
    assert page(cluster, host="new.example") == "copy"


def manifest(version, kind, name, **spec):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


@pytest.mark.long
def test_a_copy_of_manifests_claims_nothing_until_the_original_is_gone(bench):
    cluster = Cluster(bench, agents=0)
    cluster["s1"].sh("mkdir /var/lib/live; echo live >/var/lib/live/rows")
    on_host = web_pod(hostNetwork=True)
    on_host["volumes"].append({"name": "live", "hostPath": {"path": "/var/lib/live", "type": "Directory"}})
    on_host["containers"][0]["volumeMounts"].append({"name": "live", "mountPath": "/live"})
    gateway = "gateway.networking.k8s.io/v1"
    listeners = [{"name": "http", "port": 8090, "protocol": "HTTP"}]
    storage = {"accessModes": ["ReadWriteMany"], "storageClassName": ""}
    size = {"storage": "1Gi"}

    cluster["s1"].skiff("gateway", "install")
    cluster.kubectl("create", "namespace", "shop")
    cluster.apply(
        manifest("v1", "PersistentVolume", "static", hostPath={"path": "/var/lib/live"}, capacity=size, **storage),
        *in_namespace(
            "shop",
            workload("Deployment", "web", web_pod()),
            workload("StatefulSet", "db", on_host),
            manifests.service("web", "10.43.0.80", type="LoadBalancer", ports=[{"port": 8000, "targetPort": 8080}]),
            manifests.ingress("web"),
            manifest(gateway, "Gateway", "web", gatewayClassName="skiff", listeners=listeners),
            manifest(gateway, "HTTPRoute", "web", parentRefs=[{"name": "web"}], hostnames=["a.example"]),
            manifest("v1", "PersistentVolumeClaim", "static", resources={"requests": size}, **storage),
        ),
    )
    cluster.kubectl("-n", "shop", "create", "cronjob", "mail", f"--image={IMAGE}", "--schedule=@yearly")
    cluster.kubectl("-n", "shop", "create", "job", "bill", f"--image={IMAGE}", "--", "sh", "-c", IDLE)
    assert reads(cluster, "db-0", "/live/rows", "shop") == "live\n"
    back_up(cluster)

    done = cluster["s1"].skiff("backup", "restore", *COPY, check=False)
    assert "no data for staging/static" in done.stderr and "the backup lacks /var/lib/live" in done.stdout
    assert items(cluster, "staging", "pvc")[0]["status"]["phase"] == "Pending"
    assert not items(cluster, "staging", "ingresses,gateways,httproutes")
    assert [item["spec"]["type"] for item in items(cluster, "staging", "services")] == ["ClusterIP"]
    assert [item["spec"]["suspend"] for item in items(cluster, "staging", "cronjobs,jobs")] == [True, True]
    assert reads(cluster, "db-0", "/etc/hostname", "staging").strip() == "db-0"
    cluster.kubectl("-n", "staging", "exec", "db-0", "--", "sh", "-c", "echo copy >/live/rows")
    assert reads(cluster, "db-0", "/live/rows", "shop") == "live\n"

    cluster.kubectl("delete", "namespace", "shop")
    done = cluster["s1"].skiff("backup", "restore", FILE, "--namespace=shop", "--name=heir", check=False)
    assert "is a copy" not in done.stdout
    assert len(items(cluster, "heir", "ingresses,gateways,httproutes")) == 3
    assert reads(cluster, "db-0", "/live/rows", "heir") == "live\n"
    with network_of(bench.pid):
        wait_until("it has the port", lambda: http_get(cluster["s1"].address, 8000))
