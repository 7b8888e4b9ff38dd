"""Machines made of namespaces, on a bridge that has no route out.

A machine has its own network, processes, mounts, cgroups, host name and boot id. Its /var/lib and /var/log survive a
power cut.
"""

import base64
import collections
import contextlib
import ctypes
import fcntl
import hashlib
import http.client
import io
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tarfile
import threading
import time
from pathlib import Path

from harness import usage

ROOT = Path(__file__).resolve().parents[3]
BINARY = os.environ.get("SKIFF_BINARY") or str(ROOT / "target/debug/skiff")
CLIENT = os.environ.get("SKIFF_CLIENT") or str(Path(BINARY).with_name("skiff-client"))
# The newest one. On a busy host, kubectl 1.32 discards the output of a quick `exec` with "Unknown stream id".
KUBECTL = os.environ.get("SKIFF_KUBECTL", "").split(":")[-1] or shutil.which("kubectl")
BUSYBOX = "/bin/busybox"
IMAGE = "busybox:test"
SUBNET = "172.29.0"
GATEWAY = f"{SUBNET}.1"
CLUSTER_DNS = "10.43.0.10"
SUSPECTED = "skiff.dev/Suspected"
SUSPICION_TIMEOUT = "skiff.dev/suspicion-timeout"
# The timeout of a request that must succeed at its first attempt, even on a saturated host.
PATIENT_SECONDS = 30
# A variable reaches the servers of `skiff up` too, and earlier releases ignore it.
LONG_FAILURE_TIMEOUTS = {"SKIFF_NODE_SUSPICION_TIMEOUT": "30s"}

# The caller's proxy, kubeconfig and failure timeouts mean nothing on the bench.
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.lower().endswith("_proxy") and name not in ("KUBECONFIG", *LONG_FAILURE_TIMEOUTS)
}

_libc = ctypes.CDLL(None, use_errno=True)
_CLONE_NEWNET = 0x40000000
_KEPT_CONNECTIONS_MAX = 64
_kept_connections = collections.deque()


def use_long_failure_timeouts(are_long):
    """Applies to the servers that start from now on. With long timeouts, a busy host gets no node suspected."""
    for name, value in LONG_FAILURE_TIMEOUTS.items():
        if are_long:
            ENVIRONMENT[name] = value
        else:
            ENVIRONMENT.pop(name, None)


def wait_until(what, condition, timeout=60, pause=0.1):
    """Returns the first true result of `condition`. A failed command or connection counts as false."""
    deadline, last = time.monotonic() + timeout, None
    while True:
        try:
            if last := condition():
                return last
        except (OSError, http.client.HTTPException, CommandFailed) as error:
            last = error
        assert time.monotonic() < deadline, f"timed out after {timeout} s waiting until {what}; last result: {last}"
        time.sleep(pause)


class CommandFailed(Exception):
    pass


def run(*command, check=True, input=None, timeout=120):
    """Runs a command; the result has `returncode`, `stdout` and `stderr`."""
    command = [str(word) for word in command]
    done = subprocess.run(
        command, check=False, input=input or "", capture_output=True, text=True, timeout=timeout, env=ENVIRONMENT
    )
    if check and done.returncode != 0:
        raise CommandFailed(f"{' '.join(command)} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done


@contextlib.contextmanager
def locked(directory):
    """Makes the workers take turns at filling a cache that they share."""
    descriptor = os.open(directory, os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def network_of(pid):
    """Sockets that this thread opens in the block belong to the network namespace of a process."""

    def enter(namespace):
        if _libc.setns(namespace.fileno(), _CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "setns failed")

    with open("/proc/thread-self/ns/net") as own, open(f"/proc/{pid}/ns/net") as other:
        enter(other)
        try:
            yield
        finally:
            enter(own)


@contextlib.contextmanager
def kept_open(connection):
    """Like a browser, leaves an HTTP connection open after a block that succeeds. The latest stay until the test ends."""
    with contextlib.ExitStack() as on_error:
        on_error.callback(connection.close)
        yield connection
        on_error.pop_all()

    if connection.sock:
        _kept_connections.append(connection)
        close_kept_connections(spare=_KEPT_CONNECTIONS_MAX)


def close_kept_connections(spare=0):
    # Another thread may take the last one.
    with contextlib.suppress(IndexError):
        while len(_kept_connections) > spare:
            _kept_connections.popleft().close()


def http_get(address, port=80, host=None, timeout=3):
    """The body of a 200 response. Call it inside `network_of`."""
    with kept_open(http.client.HTTPConnection(address, port, timeout=timeout)) as connection:
        connection.request("GET", "/", headers={"Host": host or address})
        response = connection.getresponse()
        if response.status != 200:
            raise OSError(f"HTTP {response.status}")
        return response.read().decode().strip()


def resolve(name, server=CLUSTER_DNS, timeout=3):
    """The last address in the answer to an A query. Call it inside `network_of`."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(timeout)
        client.connect((server, 53))
        client.send(bytes.fromhex("00010100 00010000 00000000") + labels + bytes.fromhex("00 0001 0001"))
        answer = client.recv(512)
    if answer[3] & 0xF or not answer[7]:
        raise OSError(f"no address for {name}: rcode {answer[3] & 0xF}")
    return socket.inet_ntoa(answer[-4:])


def type_line(machine, line, reply="", folder="/"):
    """The screen of an interactive shell into which a user types a line, and then the reply to a question."""
    shell = ("env", "-C", folder, "TERM=dumb", "script", "-qec", "bash --norc -i", "/dev/null")
    return machine.run(*shell, input=f"{line}; exit\n{reply}\n", check=False).stdout


class Traffic:
    """Repeats a request from the network namespace of a process for the length of a `with` block."""

    def __init__(self, pid, request, pause=0.05):
        self.successes, self.failures = 0, []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._repeat, args=(pid, request, pause), daemon=True)

    def _repeat(self, pid, request, pause):
        with network_of(pid):
            while not self._stop.wait(pause):
                try:
                    request()
                    self.successes += 1
                except (OSError, http.client.HTTPException) as error:
                    self.failures.append(f"{time.strftime('%T', time.gmtime())} {error!r}")

    def wait_for_successes(self, count=5):
        target = self.successes + count
        wait_until(f"{count} more requests succeed", lambda: self.successes >= target)

    def __enter__(self):
        self._thread.start()
        self.wait_for_successes(1)
        # The first requests may have come before the routes.
        self.failures.clear()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()


def _cgroup_mounts(with_cpuset=False):
    """(mount point, type, options, this process's cgroup) of each hierarchy."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, point, kind, options = line.split()[:4]
        if kind == "cgroup2" and point.startswith("/sys/fs/cgroup"):
            yield point, kind, options, "/"
        elif kind == "cgroup" and (with_cpuset or "cpuset" not in options):
            controllers = next(name for name in own if name and set(name.split(",")) <= set(options.split(",")))
            yield point, kind, controllers, own[controllers]


class Machine:
    _launcher = ()
    _has_cpuset = False

    def __init__(self, bench, name, octet):
        self.bench, self.name, self.octet = bench, name, octet
        self.address = f"{SUBNET}.{octet}"
        self.dir = bench.dir / name
        self.var_lib = self.dir / "var-lib"
        self.data_dir = self.var_lib / "skiff"
        self.resolv_conf = self.dir / "resolv.conf"
        self.var_log = self.dir / "var-log"
        self.var_lib.mkdir(parents=True)
        self.var_log.mkdir()
        self.resolv_conf.write_text(f"nameserver {GATEWAY}\n")
        (self.dir / "log").touch()
        self.pid = self.service = self.arguments = self.binary = None
        self._children = []

    def boot(self):
        mounts = list(_cgroup_mounts(self._has_cpuset))
        self._cgroups = [Path(f"{point}{own}") / f"{self.bench.name}-{self.name}" for point, _, _, own in mounts]
        for cgroup in self._cgroups:
            cgroup.mkdir()
            # A new cpuset of cgroup v1 is empty, and accepts no process.
            if (cgroup / "cpuset.effective_cpus").exists():
                for name in ("cpuset.cpus", "cpuset.mems"):
                    (cgroup / name).write_text((cgroup.parent / name).read_text())
        (self.dir / "boot_id").write_text(Path("/proc/sys/kernel/random/uuid").read_text())
        unshare = "unshare --net --uts --ipc --mount --cgroup --pid --kill-child".split()
        command = self._in_cgroups(self._cgroups, *self._launcher, *unshare, "bash", "-ec", self._boot_script(mounts))
        self._init = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=ENVIRONMENT)
        assert self._init.stdout.readline() == b"up\n", f"{self.name} did not boot"
        self.pid = int(Path(f"/proc/{self._init.pid}/task/{self._init.pid}/children").read_text())
        for cgroup in self._cgroups:
            if (cgroup / "init").exists():
                (cgroup / "init/cgroup.procs").write_text(str(self._init.pid))
        self._connect()
        return self

    def outer_address(self):
        """The address at which the operator reaches the machine. Behind 1:1 NAT, it has an external one."""
        return getattr(self, "external", self.address)

    def _connect(self):
        mac = f"02:00:00:00:00:{self.octet:02x}"
        self.bench.sh(
            f"ip link add {self.name} master bridge0 up type veth peer name eth0 address {mac} netns {self.pid}"
        )
        self.sh(f"ip address add {self.address}/24 dev eth0; ip link set eth0 up; ip route add default via {GATEWAY}")

    def _boot_script(self, mounts):
        script = [
            f"hostname {self.name}; ip link set lo up",
            "mount -t proc proc /proc; mount -t tmpfs run /run; mount -t sysfs sysfs /sys",
            "" if mounts[0][0] == "/sys/fs/cgroup" else "mount -t tmpfs cgroup /sys/fs/cgroup",
            *(f"mkdir -p {point}; mount -t {kind} -o {options} cgroup {point}" for point, kind, options, _ in mounts),
            # With cgroup v2, a cgroup that has processes cannot enable controllers for its children.
            "[ ! -e /sys/fs/cgroup/cgroup.procs ] || { mkdir /sys/fs/cgroup/init; echo 0 >/sys/fs/cgroup/init/cgroup.procs; }",
            f"{self._mount_var_lib()}; mount --bind {self.resolv_conf} /etc/resolv.conf",
            f"mount --bind {self.var_log} /var/log",
            f"mount --bind {self.dir}/boot_id /proc/sys/kernel/random/boot_id",
            # The shell reaps orphans. The machine ends with its standard input, so it cannot outlive the tests.
            "echo up; read -r _",
        ]
        return "\n".join(script)

    def _mount_var_lib(self):
        return f"mount --bind {self.var_lib} /var/lib"

    @staticmethod
    def _in_cgroups(cgroups, *command):
        join = "".join(f"echo 0 >{cgroup}/cgroup.procs; " for cgroup in cgroups)
        return ["sh", "-ec", join + 'exec "$@"', "sh", *map(str, command)]

    def _inside(self, *command):
        cgroups = [cgroup / "init" if (cgroup / "init").exists() else cgroup for cgroup in self._cgroups]
        return self._in_cgroups(cgroups, "nsenter", "--target", self.pid, "-n", "-u", "-i", "-m", "-C", "-p", *command)

    def power_off(self):
        if self.pid is None:
            return
        self.bench.run("ip", "link", "delete", self.name, check=False)
        self._init.kill()

        def halted():
            # With cgroup v1, a frozen process dies only once it is thawed.
            for state in (state for cgroup in self._cgroups for state in cgroup.rglob("freezer.state")):
                state.write_text("THAWED")
            ended = all(child.poll() is not None for child in [*self._children, self._init])
            return ended and not self.processes()

        with usage.children_on_a_machine():
            wait_until(f"{self.name} halts", halted)
        usage.add_halted_machine(self.cpu_seconds())

        self._init.stdin.close()
        self._init.stdout.close()
        self.pid, self.service, self._children = None, None, []
        for cgroup in self._cgroups:
            wait_until(f"{cgroup} is removed", lambda c=cgroup: run("find", c, "-depth", "-type", "d", "-delete"))

    def run(self, *command, **options):
        with usage.children_on_a_machine():
            return run(*self._inside(*command), **options)

    def sh(self, script, **options):
        return self.run("sh", "-ec", script, **options)

    def skiff(self, *arguments, **options):
        return self.run(self.binary or BINARY, *arguments, **options)

    def spawn(self, *command, stdin=subprocess.DEVNULL):
        """Starts a process that logs to the machine's log and ends with the machine."""
        with open(self.dir / "log", "a") as log:
            child = subprocess.Popen(
                self._inside("setsid", *command), stdin=stdin, stdout=log, stderr=log, env=ENVIRONMENT
            )
        self._children.append(child)
        return child

    def start(self, *arguments, binary=None):
        """Starts `skiff ARGUMENTS` as the machine's service. Arguments and binary default to the last ones."""
        self.arguments, self.binary = arguments or self.arguments, binary or self.binary or BINARY
        self.service = service = self.spawn(self.binary, *self.arguments)
        wait_until("the service starts", lambda: service.poll() is not None or self.service_pid())

    def service_pid(self):
        """The service's pid as the tests see it (it is the child of nsenter)."""
        return int(Path(f"/proc/{self.service.pid}/task/{self.service.pid}/children").read_text() or 0)

    def is_running(self):
        return self.service is not None and self.service.poll() is None

    def send_signal(self, number):
        pid = self.service_pid()
        assert pid, f"{self.name} runs no service"
        os.kill(pid, number)
        # nsenter stops itself when its child stops.
        if number == signal.SIGCONT:
            self.service.send_signal(number)

    def stop(self, number=signal.SIGTERM):
        """Signals the main process only, as systemd does with KillMode=process."""
        self.send_signal(number)
        with usage.children_on_a_machine():
            self.service.wait(60)

    def restart(self, number=signal.SIGTERM, binary=None):
        self.stop(number)
        self.start(binary=binary)

    @contextlib.contextmanager
    def paused(self):
        self.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def partitioned(self):
        """All packets are lost while the link stays up."""
        self.bench.run("ip", "link", "set", self.name, "nomaster")
        try:
            yield
        finally:
            self.bench.run("ip", "link", "set", self.name, "master", "bridge0")

    @contextlib.contextmanager
    def dropping(self, match):
        """Outgoing packets that match this nftables expression are lost."""
        chain = f"chain out {{ type filter hook output priority -400; {match} drop; }}"
        self.run("nft", f"table inet fault {{ {chain}; }}")
        try:
            yield
        finally:
            self.run("nft", "delete table inet fault")

    def log(self):
        return (self.dir / "log").read_text(errors="replace")

    def cpu_seconds(self):
        """The CPU time of all processes since the machine booted."""
        for cgroup in self._cgroups:
            if (cgroup / "cpuacct.usage").exists():
                return int((cgroup / "cpuacct.usage").read_text()) / 1e9
        return int(re.search(r"usage_usec (\d+)", (self._cgroups[0] / "cpu.stat").read_text())[1]) / 1e6

    def processes(self):
        """The arguments of every process on the machine, by pid as the tests see it."""
        found = {}
        cgroup = next((cgroup for cgroup in self._cgroups if "/pids/" in str(cgroup)), self._cgroups[0])
        for directory, _, _ in os.walk(cgroup):
            with contextlib.suppress(OSError):
                for pid in Path(directory, "cgroup.procs").read_text().split():
                    with contextlib.suppress(OSError):
                        found[int(pid)] = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        return found

    def web_servers(self):
        """The pid of the main process of each `web_pod` on the machine, by pod name."""
        return {words[4]: pid for pid, words in sorted(self.processes().items(), reverse=True) if words[3:4] == ["web"]}


class Bench:
    """The bridge and its machines. Commands run on the operator's machine, which has the address GATEWAY."""

    def __init__(self, directory):
        self.dir, self.name, self.machines = directory, f"bench-{os.getpid()}-{directory.name}", {}
        self.after_halt = contextlib.ExitStack()
        hold = ["unshare", "--net", "sh", "-c", "echo up; read -r _"]
        self._holder = subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._holder.stdout.readline()
        self.pid = self._holder.pid
        self.sh(
            "ip link set lo up; ip link add bridge0 address 02:00:00:00:00:01 up type bridge; "
            f"ip address add {GATEWAY}/24 dev bridge0"
        )

    def run(self, *command, **options):
        return run("nsenter", "--target", self.pid, "--net", *command, **options)

    def sh(self, script, **options):
        return self.run("sh", "-ec", script, **options)

    def boot(self, name, kind=Machine):
        self.machines[name] = kind(self, name, 11 + len(self.machines))
        return self.machines[name].boot()

    def image(self, name=IMAGE, **settings):
        """The path of an archive of an image that holds busybox alone. `settings` go into its configuration."""
        path = self.dir / f"{name.split(':')[0]}.tar"
        if not path.exists():
            layer = io.BytesIO()
            with tarfile.open(fileobj=layer, mode="w") as tar:
                _add(tar, "bin", type=tarfile.DIRTYPE, mode=0o755)
                _add(tar, "tmp", type=tarfile.DIRTYPE, mode=0o1777)
                _add(tar, "bin/busybox", Path(BUSYBOX).read_bytes(), mode=0o755)
                for applet in set(run(BUSYBOX, "--list").stdout.split()) - {"busybox"}:
                    _add(tar, f"bin/{applet}", type=tarfile.SYMTYPE, linkname="busybox")
            write_image(path, name, layer.getvalue(), **settings)
        return path

    def cpu_seconds(self):
        """The CPU time of the namespace machines that are on."""
        return sum(one.cpu_seconds() for one in self.machines.values() if isinstance(one, Machine) and one.pid)

    def close(self):
        # The other machines halt even if one does not.
        with contextlib.ExitStack() as stack:
            stack.callback(self._holder.communicate)
            stack.enter_context(self.after_halt)
            for machine in reversed(self.machines.values()):
                stack.callback(machine.power_off)

        shutil.rmtree(self.dir)


def _add(tar, name, content=b"", **attributes):
    entry = tarfile.TarInfo(name)
    for attribute, value in {"size": len(content), **attributes}.items():
        setattr(entry, attribute, value)
    tar.addfile(entry, io.BytesIO(content))


def write_image(path, name, layer, **settings):
    """Writes an image of one uncompressed layer in the format of `docker save`."""
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "os": "linux",
        "config": {"Env": ["PATH=/usr/sbin:/usr/bin:/bin"], **settings},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    with tarfile.open(path, "w") as tar:
        _add(tar, "manifest.json", json.dumps(manifest).encode())
        _add(tar, "config.json", json.dumps(config).encode())
        _add(tar, "layer.tar", layer)


class Cluster:
    """Servers s1, s2, ... (each with its node) and agents a1, a2, ..., with IMAGE imported. Clients talk to s1."""

    def __init__(self, bench, servers=1, agents=2, server_flags=(), agent_flags=(), binary=BINARY, kind=Machine):
        self.bench = bench
        self.servers = [bench.boot(f"s{n + 1}", kind) for n in range(servers)]
        self.agents = [bench.boot(f"a{n + 1}", kind) for n in range(agents)]
        self.machines = self.servers + self.agents
        first = self.servers[0]
        first.start("server", *server_flags, binary=binary)
        self._load_credentials()
        # The API serves before the server accepts joins. Its own node is the first to join.
        wait_until("the server has its node", lambda: self.get("/api/v1/nodes")["items"])
        address = f"{first.address}:6443"
        for server in self.servers[1:]:
            server.start("server", "--join", address, "--token", self.token("--server"), *server_flags, binary=binary)
            wait_until(f"{server.name} is Ready", lambda s=server: s.name in self.ready_nodes())
        for agent in self.agents:
            agent.start("agent", "--server", address, "--token", self.token(), *agent_flags, binary=binary)
        self.wait_for_nodes()
        first.skiff("image", "import", bench.image())
        # A server is promoted only after its node is Ready. The oldest release lacks this command.
        if servers > 1 and binary != os.environ.get("SKIFF_FORMAT_1"):
            wait_until("all servers vote", lambda: "learner" not in first.skiff("member", "ls").stdout)

    def __getitem__(self, name):
        return self.bench.machines[name]

    def _load_credentials(self):
        source = self.servers[0].data_dir / "server/admin.kubeconfig"
        text = wait_until("the server writes its kubeconfig", source.read_text)
        self.kubeconfig = self.bench.dir / "kubeconfig"
        self.kubeconfig.write_text(text.replace("127.0.0.1", self.servers[0].outer_address()))
        pem = {
            key: base64.b64decode(data).decode() for key, data in re.findall(r'([\w-]+)-data"?: *"?([\w+/=]+)', text)
        }
        (self.bench.dir / "admin.pem").write_text(pem["client-certificate"] + pem["client-key"])
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(cadata=pem["certificate-authority"])
        self._tls.load_cert_chain(self.bench.dir / "admin.pem")

    def token(self, *flags):
        return re.search(r"^K\S+", self.servers[0].skiff("token", "create", *flags).stdout, re.MULTILINE)[0]

    def get(self, path, server=None):
        """An object or list of the API. Polling with this costs far less than with kubectl."""
        return self._request("GET", path, server)

    def patch(self, path, patch):
        """Applies a merge patch, without the time that kubectl takes to start."""
        headers = {"Content-Type": "application/merge-patch+json"}
        return self._request("PATCH", path, body=json.dumps(patch), headers=headers)

    def _request(self, method, path, server=None, **content):
        connection = http.client.HTTPSConnection(
            (server or self.servers[0]).outer_address(), 6443, context=self._tls, timeout=10
        )
        with network_of(self.bench.pid), kept_open(connection):
            connection.request(method, path, **content)
            connection.sock.settimeout(PATIENT_SECONDS)
            response = connection.getresponse()
            body = response.read()
        if response.status != 200:
            raise OSError(f"{method} {path}: HTTP {response.status} {body.decode()}")
        return json.loads(body)

    def kubectl(self, *arguments, **options):
        cache = self.bench.dir / "kubectl-cache"
        return self.bench.run(KUBECTL, "--kubeconfig", self.kubeconfig, "--cache-dir", cache, *arguments, **options)

    def delete_statefulset_pod(self, name):
        """kubectl 1.34 can wait forever for such a pod, because its replacement has the same name."""
        get = ("get", "pod", name, "--ignore-not-found", "--output=jsonpath={.metadata.uid}")
        uid = self.kubectl(*get).stdout

        self.kubectl("delete", "pod", name, "--wait=false")
        wait_until(f"{name} is deleted", lambda: self.kubectl(*get).stdout != uid, timeout=120, pause=0.3)

    def apply(self, *objects):
        self.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def wait_until_upgradable(self):
        """A process hashes its binary for its first status. On a busy host, `skiff upgrade` does not wait that long."""

        def is_upgradable(machine):
            kind = "servers" if machine in self.servers else "nodes"
            path = f"/skiff/admin/upgrade/{kind}/{machine.name}/status"
            return not json.loads(self.kubectl("create", "--raw", path, "-f", "/dev/null").stdout)["problem"]

        for machine in self.machines:
            wait_until(f"{machine.name} is ready for an upgrade", lambda m=machine: is_upgradable(m), 120)

    def suspect_quickly(self, machine):
        """Gives one node the default suspicion timeout. Call it just before the fault, in a test that is not `alone`."""
        self.kubectl("annotate", "--overwrite", "node", machine.name, f"{SUSPICION_TIMEOUT}=1s")

    def ready_nodes(self):
        return {node["metadata"]["name"] for node in self.get("/api/v1/nodes")["items"] if is_ready(node)}

    def wait_for_nodes(self):
        wait_until("all nodes are Ready", lambda: self.ready_nodes() >= {machine.name for machine in self.machines})

    def wait_for_agent(self, machine):
        """Waits until a node's agent responds through the API. Its Node may be Ready from before a restart."""
        wait_until(
            f"the agent of {machine.name} responds", lambda: self.get(f"/api/v1/nodes/{machine.name}/proxy/pods")
        )

    def pods(self, app=None):
        """The pods of the namespace default by name, optionally those with the label `app`."""
        query = f"?labelSelector=app%3D{app}" if app else ""
        return {pod["metadata"]["name"]: pod for pod in self.get(f"/api/v1/namespaces/default/pods{query}")["items"]}

    def wait_for_pods(self, count, app=None):
        """Waits until exactly `count` pods exist and all are Ready, and returns them."""

        def settled():
            pods = self.pods(app)
            good = [pod for pod in pods.values() if is_ready(pod) and "deletionTimestamp" not in pod["metadata"]]
            return [pods] if len(good) == len(pods) == count else None

        return wait_until(f"{count} pods of {app or 'any app'} are Ready", settled, 90)[0]

    def events(self, reason):
        return [event for event in self.get("/api/v1/events")["items"] if event["reason"] == reason]

    def web_servers(self):
        """The pid of each running `web_pod`, by (machine, pod name)."""
        machines = [machine for machine in self.bench.machines.values() if machine.pid]
        return {(machine.name, pod): pid for machine in machines for pod, pid in machine.web_servers().items()}


def conditions(item):
    """The status of each of an object's conditions, by type."""
    return {c["type"]: c["status"] for c in item.get("status", {}).get("conditions", [])}


def is_ready(node_or_pod):
    """Whether it is Ready, and its node sends heartbeats."""
    found = conditions(node_or_pod)
    return found.get("Ready") == "True" and found.get(SUSPECTED, "False") == "False"


def web_pod(prefer=None, **spec):
    """The spec of a pod that serves its name on port 8080 and has an emptyDir at /scratch."""
    script = 'trap exit TERM; echo "$1" >/tmp/index.html; httpd -p 8080 -h /tmp; sleep 1000000 & wait'
    if prefer:
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [prefer]}]}
        preferred = [{"weight": 100, "preference": term}]
        spec["affinity"] = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}}
    container = {
        "name": "web",
        "image": IMAGE,
        "command": ["sh", "-c", script, "web", "$(POD)"],
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5},
        "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
    }
    return {"containers": [container], "volumes": [{"name": "scratch", "emptyDir": {}}], **spec}


def unprobed_pod(seconds, **spec):
    """A `web_pod` like most applications: it has no probe, and listens only after this time."""
    pod = web_pod(**spec)
    container = pod["containers"][0]
    container["command"][2] = container["command"][2].replace("httpd", f"sleep {seconds}; httpd")
    del container["readinessProbe"]
    return pod


def listens(pod):
    """Whether the node of a pod without a probe has reported a port."""
    return conditions(pod).get("skiff.dev/Listening") == "True"


def workload(kind, name, pod, annotations=None, **spec):
    """A Deployment, StatefulSet or DaemonSet whose pods have the label app=NAME."""
    template = {"metadata": {"labels": {"app": name}, "annotations": annotations or {}}, "spec": pod}
    if kind == "StatefulSet":
        spec["serviceName"] = name
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template, **spec}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def ingress(name):
    """An Ingress from the host NAME to port 80 of the Service NAME."""
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
    spec = {"rules": [{"host": name, "http": {"paths": [path]}}]}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name}, "spec": spec}


def service(name, cluster_ip, **spec):
    """A Service on port 80 for the web pods with the label app=NAME."""
    spec = {"clusterIP": cluster_ip, "selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}], **spec}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}
