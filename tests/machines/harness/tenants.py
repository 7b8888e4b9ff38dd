"""Objects in the namespace of a tenant, and credentials that are limited to one namespace."""

import json


def in_namespace(namespace, *objects):
    return [{**item, "metadata": {**item["metadata"], "namespace": namespace}} for item in objects]


def as_tenant(cluster, project, namespace):
    cluster.kubectl("create", "namespace", namespace)
    cluster.kubectl("-n", namespace, "create", "rolebinding", "ann", "--clusterrole=edit", "--user=ann")
    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json").stdout)
    config["users"][0]["user"]["as"] = "ann"
    project.write("kubeconfig", json.dumps(config))
    project.kubeconfig = project.dir / "kubeconfig"


def tenant_kubeconfig(cluster, namespace):
    """The kubeconfig of a ServiceAccount that may view one namespace."""
    cluster.kubectl("-n", namespace, "create", "serviceaccount", "viewer")
    cluster.kubectl(
        "-n", namespace, "create", "rolebinding", "viewer", "--clusterrole=view", f"--serviceaccount={namespace}:viewer"
    )
    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json").stdout)
    config["users"][0]["user"] = {"token": cluster.kubectl("-n", namespace, "create", "token", "viewer").stdout.strip()}
    config["contexts"][0]["context"]["namespace"] = namespace
    path = cluster.bench.dir / f"{namespace}.kubeconfig"
    path.write_text(json.dumps(config))
    return path
