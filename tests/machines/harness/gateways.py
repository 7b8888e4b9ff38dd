"""Builds Gateway API objects."""

VERSION = "gateway.networking.k8s.io/v1"


def item(kind, namespace, name, **spec):
    return {"apiVersion": VERSION, "kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": spec}


def gateway(namespace, name, *listeners, **spec):
    return item("Gateway", namespace, name, gatewayClassName="skiff", listeners=listeners, **spec)


def route(kind, namespace, name, backend):
    rules = [{"backendRefs": [{"name": backend, "port": 80}]}]
    return item(kind, namespace, name, parentRefs=[{"name": name}], rules=rules)
