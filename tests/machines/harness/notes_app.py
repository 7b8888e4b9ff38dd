"""A site without a probe that stores a row for each request, and a client that remembers what was acknowledged."""

import contextlib
import http.client
import itertools
import json

from harness.bench import IMAGE, Traffic, is_ready, kept_open, network_of, wait_until

# The proxy holds a request for 30 s.
TIMEOUT_SECONDS = 40


def script(rows, before="true", at_exit="true"):
    """Writes its programs at start-up, appends to the file `rows`, and finishes its requests on SIGTERM."""
    return f"""
        mkdir -p /www/cgi-bin $(dirname {rows}); echo ok >/www/index.html
        printf '#!/bin/sh\\necho $QUERY_STRING >>{rows} && echo && echo stored' >/www/cgi-bin/write
        printf '#!/bin/sh\\necho; echo rows; cat {rows}' >/www/cgi-bin/read
        chmod +x /www/cgi-bin/*; {before}
        httpd -f -p 8080 -h /www &
        trap 'kill $!; while pidof httpd; do sleep 0.1; done; {at_exit}; exit 0' TERM; wait
    """


def pod(rows, before="true", volume=None, **spec):
    """`volume` is mounted at /data."""
    container = {"name": "app", "image": IMAGE, "command": ["sh", "-c", script(rows, before)]}
    if volume:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        spec["volumes"] = [{"name": "data", **volume}]
    return {"containers": [container], **spec}


def host_path(name):
    return {"hostPath": {"path": f"/var/lib/{name}", "type": "DirectoryOrCreate"}}


def compose_service(host, rows, **hooks):
    command = ["sh", "-c", script(rows, **hooks).replace("$", "$$")]
    return {"image": IMAGE, "restart": "always", "command": command, "x-skiff": {"host": host, "port": 8080}}


class Project:
    """A Compose project on a laptop."""

    def __init__(self, laptop, cluster, name, services):
        self.laptop = laptop
        self.cluster = cluster
        self.name = name
        self.file = laptop.home / name / "compose.yaml"
        self.file.parent.mkdir()
        self.file.write_text(json.dumps({"services": services}))

    def __call__(self, *arguments):
        return self.laptop.skiff("compose", "-f", self.file, *arguments)

    def sh(self, service, command):
        return self("exec", service, "sh", "-ec", command).stdout.strip()

    def pods(self, service=""):
        pods = self.cluster.get(f"/api/v1/namespaces/{self.name}/pods")["items"]
        return [pod for pod in pods if pod["metadata"]["name"].startswith(service)]

    def nodes(self, service=""):
        """The nodes of the ready pods that are not terminating."""
        pods = [pod for pod in self.pods(service) if is_ready(pod) and "deletionTimestamp" not in pod["metadata"]]
        return sorted(pod["spec"]["nodeName"] for pod in pods)


@contextlib.contextmanager
def only_on(cluster, node):
    """The pods that are scheduled in the block go to this node."""
    paths = [f"/api/v1/nodes/{name}" for name in cluster.ready_nodes() - {node}]
    for path in paths:
        cluster.patch(path, {"spec": {"unschedulable": True}})
    yield
    for path in paths:
        cluster.patch(path, {"spec": {"unschedulable": None}})
        wait_until("the node is open", lambda path=path: not cluster.get(path)["spec"].get("taints"))


class Writer(Traffic):
    """Sends numbered rows from outside the cluster through the proxy of s1, and never repeats one."""

    def __init__(self, cluster, host, pause=0.1):
        super().__init__(cluster.bench.pid, self._write, pause)
        self.cluster = cluster
        self.host = host
        self.acknowledged = set()
        self._numbers = itertools.count()

    def _send(self, method, path):
        connection = http.client.HTTPConnection(self.cluster["s1"].address, timeout=TIMEOUT_SECONDS)
        with kept_open(connection):
            connection.request(method, path, headers={"Host": self.host})
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != 200:
            raise OSError(f"HTTP {response.status} {body[:120]}")
        return body.split()

    def _write(self):
        number = str(next(self._numbers))
        if self._send("POST", f"/cgi-bin/write?{number}") != ["stored"]:
            raise OSError("the response is incomplete")
        self.acknowledged.add(number)

    def lost_rows(self):
        expected = set(self.acknowledged)
        with network_of(self.cluster.bench.pid):
            return expected - set(wait_until(f"{self.host} responds", lambda: self._send("GET", "/cgi-bin/read")))
