"""Built-in components give way to other controllers, and `--disable` turns them off."""

import pytest

from harness.bench import Cluster, http_get, network_of, service, wait_until, web_pod, workload

SERVICE = "/api/v1/namespaces/default/services/web"
INGRESS = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/web"
STORAGE_CLASSES = "/apis/storage.k8s.io/v1/storageclasses"
INGRESS_CLASSES = "/apis/networking.k8s.io/v1/ingressclasses"
DEFAULT = "storageclass.kubernetes.io/is-default-class"
BALANCER = service("web", "10.43.0.80", type="LoadBalancer", ports=[{"port": 8000, "targetPort": 8080}])


def addresses(cluster, path):
    return [entry["ip"] for entry in cluster.get(path)["status"]["loadBalancer"].get("ingress", [])]


def names(cluster, path):
    return [item["metadata"]["name"] for item in cluster.get(path)["items"]]


def set_addresses(cluster, entries):
    cluster.patch(f"{SERVICE}/status", {"status": {"loadBalancer": {"ingress": entries}}})


def serves(machine, port):
    try:
        with network_of(machine.bench.pid):
            return bool(http_get(machine.address, port))
    except OSError:
        return False


def claim(name, **spec):
    spec |= {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}


def test_the_load_balancer_gives_way_and_backs_off(bench):
    cluster = Cluster(bench, agents=0)
    server = cluster["s1"]
    cluster.apply(BALANCER)

    # MetalLB clears the status while it has no address to give.
    def clear_until_reported():
        set_addresses(cluster, None)
        return cluster.events("WriteLoop")

    [event] = wait_until("the loop is reported", clear_until_reported, pause=0)
    assert event["involvedObject"]["name"] == "web" and "--disable load-balancer" in event["message"]
    assert "write loop" in server.log()
    assert "skiff_controller_write_loops 1" in cluster.kubectl("get", "--raw", "/metrics").stdout
    set_addresses(cluster, None)
    wait_until("the delayed write is made", lambda: addresses(cluster, SERVICE) == [server.address])

    set_addresses(cluster, [{"ip": "192.0.2.77", "ports": [{"port": 8000, "protocol": "TCP"}]}])
    cluster.apply(service("web2", "10.43.0.81", type="LoadBalancer", ports=[{"port": 8000}]))
    wait_until("another Service gets the port", lambda: addresses(cluster, SERVICE + "2") == [server.address])
    assert addresses(cluster, SERVICE) == ["192.0.2.77"]


@pytest.mark.long
def test_components_are_disabled_and_enabled_on_a_running_cluster(bench):
    cluster = Cluster(bench, agents=0)
    server = cluster["s1"]
    pod = web_pod(volumes=[{"name": "scratch", "persistentVolumeClaim": {"claimName": "data"}}])
    cluster.apply(claim("data"), workload("StatefulSet", "web", pod), BALANCER)
    cluster.kubectl("create", "ingress", "web", "--rule=/*=web:8000")
    wait_until("both serve", lambda: serves(server, 80) and serves(server, 8000) and addresses(cluster, INGRESS))
    cluster.kubectl("exec", "web-0", "--", "sh", "-c", "echo kept >/scratch/file")

    assert "can be disabled" in server.skiff("server", "--disable=coredns", check=False).stderr
    (server.var_lib / "config.yaml").write_text("disable:\n- servicelb\n- traefik\n- local-storage\n")
    server.stop()
    server.start("server", "--config=/var/lib/config.yaml")
    wait_until("the addresses are gone", lambda: not addresses(cluster, SERVICE) + addresses(cluster, INGRESS))
    wait_until("the classes are gone", lambda: not names(cluster, STORAGE_CLASSES) + names(cluster, INGRESS_CLASSES))
    wait_until("neither serves", lambda: not serves(server, 80) and not serves(server, 8000))
    wait_until("port 80 is free", lambda: not server.run("ss", "-Hltn", "sport = 80").stdout)
    wait_until("the Ingress has an event", lambda: cluster.events("ControllerDisabled"))

    cluster.apply(claim("new", storageClassName="local-path"))
    assert (
        "--disable" in wait_until("the claim has an event", lambda: cluster.events("ProvisioningFailed"))[0]["message"]
    )
    cluster.delete_statefulset_pod("web-0")
    cluster.wait_for_pods(1)
    assert cluster.kubectl("exec", "web-0", "--", "cat", "/scratch/file").stdout == "kept\n"

    other = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "example.com/other"}
    cluster.apply(other | {"metadata": {"name": "local-path"}})
    server.stop()
    server.start("server", "--disable=local-path,load-balancer")
    wait_until("Ingress is back", lambda: serves(server, 80) and addresses(cluster, INGRESS))
    assert not addresses(cluster, SERVICE)
    assert cluster.get(f"{STORAGE_CLASSES}/local-path")["provisioner"] == other["provisioner"]

    cluster.kubectl("delete", "storageclass", "local-path")
    cluster.apply(other | {"metadata": {"name": "other", "annotations": {DEFAULT: "true"}}})
    server.stop()
    server.start("server", "--disable=")
    wait_until("the load balancer is back", lambda: serves(server, 8000))
    assert cluster.get(f"{STORAGE_CLASSES}/local-path")["metadata"]["annotations"][DEFAULT] == "false"
