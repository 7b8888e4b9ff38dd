"""A client of a node's kubelet API."""

import contextlib
import http.client
import ssl

from harness.bench import network_of


def kubelet_get(cluster, machine, path, token=None, tls=None):
    """The status and body of a request that verifies the node's address against the cluster CA."""
    tls = tls or ssl.create_default_context(cafile=machine.data_dir / "agent/ca.crt")
    tls.verify_flags |= ssl.VERIFY_X509_STRICT
    connection = http.client.HTTPSConnection(machine.address, 10250, context=tls, timeout=20)
    with network_of(cluster.bench.pid), contextlib.closing(connection):
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        response = connection.getresponse()
        return response.status, response.read().decode()
