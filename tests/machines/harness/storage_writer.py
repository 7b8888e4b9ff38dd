"""A workload that keeps writing to a replicated volume."""

from harness.bench import wait_until, web_pod, workload
from harness.storage import claim


class Writer:
    """A StatefulSet that syncs a counter to its volume five times a second."""

    def __init__(self, cluster, name, prefer=None, size="64Mi", annotations=None, **claimed):
        self.cluster = cluster
        self.name = name
        pod = web_pod(prefer, volumes=[{"name": "scratch", "persistentVolumeClaim": {"claimName": name}}])
        loop = "while sleep 0.2; do echo >>/scratch/count && sync /scratch/count && echo >>/tmp/synced; done"
        command = pod["containers"][0]["command"]
        command[2] = command[2].replace("sleep 1000000", f"sh -c '{loop}'")

        cluster.apply(claim(name, size, **claimed), workload("StatefulSet", name, pod, annotations))
        self.pod()

    def pod(self):
        return self.cluster.wait_for_pods(1, self.name)[f"{self.name}-0"]

    def sh(self, script):
        return self.cluster.kubectl("exec", f"{self.name}-0", "--", "sh", "-ec", script).stdout.strip()

    def write_to_every_osd(self):
        """Starts a write to twelve objects of 4 MiB. The counter uses so few that one OSD can be the primary of all."""
        write = "dd if=/dev/zero of=/scratch/wide bs=4k count=1 seek=$((object * 1024)) conv=notrunc"
        script = f"fallocate -l 48M /scratch/wide; for object in $(seq 0 11); do {write}; done; sync /scratch/wide"
        self.sh(f"({script}) </dev/null >/tmp/wide.log 2>&1 &")

    def processes(self):
        """The pid by machine."""
        return {node: pid for (node, pod), pid in self.cluster.web_servers().items() if pod == f"{self.name}-0"}

    def synced(self):
        """The number of syncs of its one process, read without the API."""
        pid = min(self.processes().values(), default=0)
        with open(f"/proc/{pid}/root/tmp/synced") as file:
            return len(file.read())

    def wait_for_writes(self, seconds=1):
        target = wait_until(f"{self.name} writes", self.synced) + 5 * seconds
        wait_until(f"{self.name} keeps writing", lambda: self.synced() >= target)

    def events(self, reason):
        return events(self.cluster, reason, f"{self.name}-0")

    def delete(self):
        self.cluster.kubectl("delete", f"statefulset/{self.name}", f"pvc/{self.name}")


def events(cluster, reason, name):
    return " ".join(event["message"] for event in cluster.events(reason) if event["involvedObject"]["name"] == name)


def start_writer(cluster):
    """It runs on the node without daemons, and its file `kept` must survive the test."""
    writer = Writer(cluster, "main", prefer="a1")
    assert writer.pod()["spec"]["nodeName"] == "a1"
    writer.sh("echo kept >/scratch/kept; sync /scratch/kept")
    return writer


def writer_with_file(cluster, name, **options):
    writer = Writer(cluster, name, **options)
    writer.sh(f"echo {name} >/scratch/kept; sync /scratch/kept")
    return writer


def wait_for_file(writer):
    """Returns the text of its file, once the volume takes writes."""
    return wait_until("the volume works", lambda: writer.sh("cd /scratch; date >new; sync new; cat kept"), 150)
