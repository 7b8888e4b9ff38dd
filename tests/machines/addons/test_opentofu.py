"""OpenTofu's plan is empty after each apply, also once Skiff's controllers have recorded their state."""

import json

import pytest

from harness.bench import IMAGE, Cluster, wait_until
from harness.tools import require_variable

pytestmark = pytest.mark.long

DEPLOYMENT = "/apis/apps/v1/namespaces/shop/deployments/web"
AUTOSCALER = "/apis/autoscaling/v2/namespaces/shop/horizontalpodautoscalers/web"
# The provider ignores no annotation of a pod template. docs/reference/add-ons.md has this exception.
STAMP = 'spec[0].template[0].metadata[0].annotations["skiff.dev/config-hash"]'


def resources(hosts, setting):
    """A site whose Ingress exists twice: as a typed resource, and as a manifest."""
    metadata = {"name": "web", "namespace": "${kubernetes_namespace_v1.shop.metadata[0].name}"}
    labels = {"app": "web"}
    container = {"name": "web", "image": IMAGE, "command": ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]}
    container["env_from"] = {"config_map_ref": {"name": "${kubernetes_config_map_v1.web.metadata[0].name}"}}
    container["volume_mount"] = {"name": "data", "mount_path": "/data"}
    claim = {"claim_name": "${kubernetes_persistent_volume_claim_v1.web.metadata[0].name}"}
    pod = {"container": container, "volume": {"name": "data", "persistent_volume_claim": claim}}
    opted_in = {"skiff.dev/rollback-on-failure": "true", "skiff.dev/roll-on-config-change": "true"}
    target = {"api_version": "apps/v1", "kind": "Deployment", "name": "web"}

    specs = {
        "persistent_volume_claim_v1": {
            "access_modes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Mi"}},
        },
        "deployment_v1": {
            "selector": {"match_labels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
        "service_v1": {"selector": labels, "port": {"port": 80}},
        "ingress_v1": {"rule": [{"host": f"{host}.typed.test"} for host in hosts]},
        "horizontal_pod_autoscaler_v2": {"min_replicas": 2, "max_replicas": 3, "scale_target_ref": target},
    }
    found = {name: {"metadata": metadata, "spec": spec} for name, spec in specs.items()}
    found["config_map_v1"] = {"metadata": metadata, "data": {"SETTING": setting}}
    found["persistent_volume_claim_v1"]["wait_until_bound"] = False
    found["deployment_v1"]["metadata"] = metadata | {"annotations": opted_in}
    found["deployment_v1"]["lifecycle"] = {"ignore_changes": [STAMP]}
    found["horizontal_pod_autoscaler_v2"]["depends_on"] = ["kubernetes_deployment_v1.web"]

    manifest = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata | {"name": "manifest"}}
    manifest["spec"] = {"rules": [{"host": f"{host}.manifest.test"} for host in hosts]}
    found["manifest"] = {"manifest": manifest}

    namespace = {"kubernetes_namespace_v1": {"shop": {"metadata": {"name": "shop"}}}}
    return namespace | {f"kubernetes_{name}": {"web": one} for name, one in found.items()}


def test_opentofu_converges(bench, tmp_path):
    prefix = require_variable("SKIFF_OPENTOFU")
    cluster = Cluster(bench, agents=0)

    def tofu(*arguments):
        environment = (f"HOME={tmp_path}", "TF_CLI_CONFIG_FILE=/dev/null", "TF_CLI_ARGS=-no-color")
        bench.run("env", *environment, f"{prefix}/bin/tofu", f"-chdir={tmp_path}", *arguments, timeout=300)

    def configure(hosts, setting):
        providers = {"kubernetes": {"source": "registry.terraform.io/hashicorp/kubernetes"}}
        configuration = {
            "terraform": {"required_providers": providers},
            "provider": {"kubernetes": {"config_path": str(cluster.kubeconfig)}},
            "resource": resources(hosts, setting),
        }
        (tmp_path / "main.tf.json").write_text(json.dumps(configuration))

    def wait_for_state(path, name):
        def is_recorded():
            return f"skiff.kubernetes.io/{name}" in cluster.get(path)["metadata"].get("annotations", {})

        wait_until(f"Skiff has recorded {name}", is_recorded)

    configure(["a"], "first")
    tofu("init", f"-plugin-dir={prefix}/plugins")
    tofu("apply", "-auto-approve")
    wait_for_state(DEPLOYMENT, "accepted-revision")
    wait_for_state(DEPLOYMENT, "config-hashes")
    tofu("plan", "-detailed-exitcode")

    configure(["a", "b"], "second")
    tofu("apply", "-auto-approve")
    wait_for_state(DEPLOYMENT, "rollout-cause")
    cluster.kubectl("scale", "--namespace=shop", "deployment/web", "--replicas=1")
    wait_for_state(AUTOSCALER, "autoscaler")
    tofu("plan", "-detailed-exitcode")

    tofu("destroy", "-auto-approve")
    assert "shop" not in [namespace["metadata"]["name"] for namespace in cluster.get("/api/v1/namespaces")["items"]]
