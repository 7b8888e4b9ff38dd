"""The Compose project `shop`, which tests update from a laptop, and the versions of its application."""

from harness.bench import listens, wait_until
from harness.compose import IDLE, Project, service
from harness.workstation import Laptop

START_FIRST = {"update_config": {"order": "start-first"}}
SERVE = f"echo $$V >/tmp/index.html; httpd -p 80 -h /tmp; {IDLE}"


def app(version, script=IDLE, **keys):
    return service(script, **{"environment": {"V": version}, "volumes": ["uploads:/uploads"], **keys})


def project_on_laptop(cluster, services, **top):
    laptop = Laptop(cluster.bench).log_in(cluster)
    project = Project(cluster, "shop", services, laptop, **top)
    project.kubeconfig = laptop.kubeconfig
    return project


def items(cluster, plural):
    return cluster.get(f"/api/v1/namespaces/shop/{plural}")["items"]


def wait_until_all_listen(cluster):
    wait_until("every service listens", lambda: all(map(listens, items(cluster, "pods"))))
