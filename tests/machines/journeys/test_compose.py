"""A Compose project on its second day: edits, a failed deploy and `down` keep its data and its other services."""

from harness.bench import BINARY, PATIENT_SECONDS, Cluster, Traffic, http_get, network_of, type_line, wait_until
from harness.compose import IDLE, Project, service
from harness.providers import Bind, on
from harness.workstation import Laptop

PORT = 8099


def database():
    """Serves its volume to the other services."""
    script = f"httpd -p 8080 -h /data; {IDLE} # db"
    orders = {"host": "shop.example", "path": "/orders", "port": 8080, "redirect_from": "www.shop.example"}
    return service(script, volumes=["data:/data"], restart="always", **{"x-skiff": orders})


def site(greeting):
    """It has no health check, and needs a moment to listen."""
    script = f"sleep 1; echo $$GREETING >/tmp/index.html; httpd -p 8080 -h /tmp; {IDLE} # web"
    keys = {"ports": [f"{PORT}:8080"], "depends_on": ["db"], "restart": "always"}
    return service(script, environment={"GREETING": greeting}, **keys, **{"x-skiff": {"host": "shop.example"}})


def processes(machine, name):
    """The pids of the shells whose script ends with the service's name."""
    return {pid for pid, words in machine.processes().items() if words and words[-1].endswith(f"# {name}")}


def test_a_project_keeps_its_data_and_untouched_services(bench):
    cluster = Cluster(bench, agents=0)
    machine = cluster["s1"]
    laptop = Laptop(bench).log_in(cluster)
    project = Project(cluster, "shop", {"db": database(), "web": site("monday")}, laptop, volumes={"data": None})
    project.kubeconfig = laptop.kubeconfig

    def page():
        return http_get(machine.address, PORT, timeout=PATIENT_SECONDS)

    def wait_for_shop(greeting):
        with network_of(bench.pid):
            wait_until(f"the published port serves {greeting}", lambda: page() == greeting)
        wait_until("web reads the orders from db", lambda: project.sh("web", "wget -qO- http://db:8080/orders") == "42")

    def only_process(name):
        return wait_until(f"{name} has one process", lambda: len(found := processes(machine, name)) == 1 and found)

    assert "web: http://shop.example (200 OK" in project("up").stdout
    assert "httpd -p 8080 -h /data" in project("top", "db").stdout
    project.sh("db", "echo 42 >/data/orders")

    in_project, elsewhere = (machine.run("env", "-C", folder, BINARY, "ps") for folder in (project.dir, "/"))
    assert in_project.stdout == elsewhere.stdout
    assert ["skiff compose ps" in done.stderr for done in (in_project, elsewhere)] == [True, False]
    assert "nothing was changed" in type_line(machine, f"{BINARY} drill node s1", "n")
    wait_for_shop("monday")
    first_database = only_process("db")

    # One command gives the hosts their records. A redirect keeps the path, which leads to the other service.
    with Bind(*on(bench), zone="shop.example") as bind:
        machine.skiff("dns", "enable", *bind.flags)
        assert (
            machine.run("curl", "-fsSL", "http://www.shop.example/orders", "http://shop.example").stdout
            == "42\nmonday\n"
        )
        machine.skiff("dns", "disable")

    # An edit replaces only the edited service, which keeps its address.
    address = project.sh("db", "nslookup -type=a web. | grep -A1 ^Name").split()[-1]
    project.services["web"] = site("tuesday")
    with Traffic(bench.pid, page) as visitors:
        project("up")
        wait_for_shop("tuesday")
    assert visitors.failures == []
    wait_until("db reaches web", lambda: project.sh("db", f"wget -qO- http://{address}:8080") == "tuesday")
    assert only_process("db") == first_database
    good_site = only_process("web")

    # A release that crashes is undone with the service that came with it, and no visitor notices.
    good_services = project.services
    broken = {**site("wednesday"), "command": ["sh", "-c", "echo the migration failed; exit 1"]}
    project.services = {**good_services, "web": broken, "cache": service(f"{IDLE} # cache", restart="always")}
    with Traffic(bench.pid, page) as visitors:
        failed = project("up", "--atomic", check=False)
        visitors.wait_for_successes()
    assert failed.returncode == 1 and "the migration failed" in failed.stderr, failed
    assert visitors.failures == []

    def deployed():
        pods = cluster.get("/api/v1/namespaces/shop/pods")["items"]
        return sorted(container["name"] for pod in pods for container in pod["spec"]["containers"])

    wait_until("only the former pods are left", lambda: deployed() == ["db", "web"])
    wait_for_shop("tuesday")
    assert (only_process("db"), only_process("web")) == (first_database, good_site)

    # Without --volumes, `down` stops everything and keeps the data.
    project.services = good_services
    project("down")
    wait_until("all services stop", lambda: not any(processes(machine, name) for name in ("db", "web", "cache")))

    project("up")
    wait_for_shop("tuesday")
