"""What happens during a day. An event returns when its effects are over, and raises if it did not do its job."""

import json
import re
import time
import uuid

from day.applications import NOTES, SHOP, Project, is_service
from day.day import Day, Event
from day.observations import Period, Rest
from day.visitors import read_notes
from harness.bench import close_kept_connections, is_ready, wait_until

# This is below the proxy's idle timeout, so the connections stay open.
REST_SECONDS = 8
PATIENCE_SECONDS = 180
_RESTART_PROBLEMS = frozenset({"ServerDown", "QuorumAtRisk", "NodeNotReady", "NotObserved"})


def _wait_until_settled(day: Day, project: Project) -> None:
    """`up` returns while the replaced pods are still terminating."""

    def is_settled() -> bool:
        pods = day.production.cluster.get(f"/api/v1/namespaces/{project.name}/pods")["items"]
        return all(is_ready(pod) and "deletionTimestamp" not in pod["metadata"] for pod in filter(is_service, pods))

    wait_until(f"the old pods of {project.name} are gone", is_settled, PATIENCE_SECONDS, pause=0.5)


def _deploy(day: Day, project: Project) -> None:
    project.compose("up", "--build")
    _wait_until_settled(day, project)


def _new_edition() -> str:
    return f"edition {uuid.uuid4().hex}"


def _expect_page(day: Day, url: str, text: str) -> None:
    day.crowd.as_owner(lambda browser: browser.fetch(url, containing=text.encode()))


def _deploy_notes(day: Day) -> None:
    edition = _new_edition()
    day.notes.edit("src/settings.js", r"edition \w+", edition)
    _deploy(day, day.notes)
    _expect_page(day, NOTES, edition)


def _migrate_shop(day: Day) -> None:
    """The new code fails each order unless its migration has run before it."""
    column = f"paper_{uuid.uuid4().hex}"
    (day.shop.dir / f"app/migrations/2-{column}.sql").write_text(f"alter table orders add {column} text")
    day.shop.edit("app/web.py", r"orders \(name.*\) on", f"orders (name, {column}) values ('{{name}}', 'matte') on")
    day.shop.edit("app/settings.py", r'TITLE = ".*"', f'TITLE = "Print shop with {column}"')
    _deploy(day, day.shop)
    _expect_page(day, SHOP, column)


def _undo_migration(day: Day) -> None:
    """A restore discards the writes since its point, so the visitors wait. Every earlier order must survive."""
    migration = day.shop.dir / "app/migrations/3-drop.sql"
    sizes = "select name || ' ' || bytes from orders where bytes is not null"

    with day.crowd.paused():
        before = day.shop.query(sizes)
        migration.write_text("alter table orders drop bytes")
        day.shop.compose("up", "--build", check=False)
        migration.unlink()
        assert not day.shop.query("select 1 from information_schema.columns where column_name = 'bytes'")

        started = time.monotonic()
        day.shop.compose("rollback", "--data")
        print(f"\nThe code and the data were back after {time.monotonic() - started:.1f} s")
        assert before and before <= day.shop.query(sizes), "the column has not come back whole"
        _wait_until_settled(day, day.shop)


def _recover_deleted_rows(day: Day) -> None:
    """The evening's audit would miss any order that does not come back."""
    shop = day.shop
    victims = ", ".join(f"'{name}'" for name in shop.query("select name from orders limit 5"))
    _migrate_shop(day)
    shop.query(f"delete from orders where name in ({victims})")

    point = shop.compose("restore-points", "--quiet").stdout.split()[-1]
    shop.compose("restore", point, "database", "--as", "earlier")
    query = f"select name from orders where name in ({victims})"
    script = f'echo "{query}" | postgres --single -D "$PGDATA" postgres 2>/dev/null'
    one_off = ("run", "--rm", "-T", "--no-deps", "-u", "postgres", "-v", "earlier:/var/lib/postgresql/data")
    found = shop.compose(*one_off, "--entrypoint", "sh", "db", "-c", script).stdout

    for name in re.findall(r'name = "(.*?)"', found):
        shop.query(f"insert into orders (name) values ('{name}')")
    assert len(shop.query(query)) == 5, found


def _reconfigure_blog(day: Day) -> None:
    """WordPress has a volume, so it stops first, and the proxy holds its requests."""
    edition = _new_edition()
    day.blog.edit("compose.yaml", r"edition \w+", edition)
    _deploy(day, day.blog)
    assert edition in day.blog.compose("exec", "-T", "wordpress", "env").stdout, "WordPress has its old settings"


def _back_up(day: Day) -> None:
    laptop = day.production.laptop
    backup = laptop.home / "backup.tar.gz"
    laptop.skiff("backup", "create", backup, "--volumes")
    described = json.loads(laptop.skiff("backup", "verify", backup, "-o", "json").stdout)
    backup.unlink()

    claims = day.production.cluster.get("/api/v1/persistentvolumeclaims")["items"]
    expected = {f"{claim['metadata']['namespace']}/{claim['metadata']['name']}" for claim in claims}
    saved = {volume["claim"] for volume in described["volumes"]}
    assert saved == expected, f"the backup has the volumes {saved} instead of {expected}"


def _read_nightly_reports(day: Day) -> None:
    for project, report in ((day.shop, " orders with "), (day.notes, "Report: ")):
        wait_until(
            f"the schedule of {project.name} has produced a report",
            lambda project=project, report=report: report in project.compose("logs", "--since=3m", "nightly").stdout,
            PATIENCE_SECONDS,
            pause=3,
        )


def _lock_a_table(day: Day) -> None:
    """Maintenance holds the table that the health check reads, until a check has timed out."""
    day.notes.query("begin; lock table reports; select pg_sleep(8); commit")


def _replace_notes_pods(day: Day) -> None:
    with day.crowd.paused():
        day.notes.compose("stop")
        day.notes.compose("start", "--wait")
        _wait_until_settled(day, day.notes)


def _rest(day: Day) -> None:
    with day.crowd.paused(), day.watcher.paused(), day.crowd.newcomers("idle tab", read_notes, 36, per_second=20):
        # These are the test's own connections to the API, which would count as growth.
        close_kept_connections()

        started = time.monotonic()
        before = day.watcher.processes()
        time.sleep(REST_SECONDS)
        after = day.watcher.processes()
        day.seen.rests.append(Rest(Period(started, time.monotonic()), before, after))


def business_as_usual(seconds: float) -> Event:
    return Event("business as usual", lambda _: time.sleep(seconds))


def spike(visitors: int, per_second: int) -> Event:
    def run(day: Day) -> None:
        with day.crowd.newcomers("visitor of a spike", read_notes, visitors, per_second):
            day.watcher.sample()

    return Event(f"a spike of {visitors} visitors", run)


def restart_server(name: str) -> Event:
    def run(day: Day) -> None:
        cluster = day.production.cluster
        server = cluster[name]
        server.run("systemctl", "restart", "skiff-server")

        def has_recovered() -> bool:
            cluster.get(f"/api/v1/nodes/{name}/proxy/pods", server)
            reports = [cluster.get("/skiff/health", other) for other in cluster.servers]
            return not any(problem["kind"] in _RESTART_PROBLEMS for one in reports for problem in one["problems"])

        wait_until(f"{name} has recovered", has_recovered, PATIENCE_SECONDS, pause=0.5)

    return Event(f"restart of {name}", run, frozenset({f"{name}/server"}), _RESTART_PROBLEMS)


def upgrade(name: str, binary: str) -> Event:
    def run(day: Day) -> None:
        cluster = day.production.cluster
        cluster.wait_until_upgradable()
        output = cluster.skiff("upgrade", "--binary", binary, timeout=1200).stdout
        assert output.startswith("upgraded 3 of 3 machines"), output

    restarts = {f"{server}/{role}" for server in ("s1", "s2", "s3") for role in ("server", "proxy")}
    return Event(name, run, frozenset(restarts), _RESTART_PROBLEMS)


DEPLOY_NOTES = Event("deploy of notes", _deploy_notes, frozenset({"notes/web", "notes/office", "notes/worker"}))
MIGRATE_SHOP = Event("deploy of the shop with a migration", _migrate_shop, frozenset({"shop/web", "shop/worker"}))
UNDO_MIGRATION = Event(
    "rollback of a migration with its data",
    _undo_migration,
    frozenset({"shop/db", "shop/web", "shop/worker", "shop/worker/crashes", "shop/db/recovery"}),
    # The worker and the nightly job read the dropped column.
    faults=frozenset({"WorkloadDown shop/worker", "JobFailing shop/nightly"}),
)
RECOVER_ROWS = Event("recovery of deleted rows", _recover_deleted_rows, MIGRATE_SHOP.restarts)
RECONFIGURE_BLOG = Event("deploy of the blog", _reconfigure_blog, frozenset({"blog/wordpress"}))
BACK_UP = Event("backup", _back_up)
READ_NIGHTLY_REPORTS = Event("nightly jobs", _read_nightly_reports)
LOCK_A_TABLE = Event("slow health check", _lock_a_table)
REPLACE_NOTES_PODS = Event(
    "stop and start of notes", _replace_notes_pods, DEPLOY_NOTES.restarts | {"notes/db", "notes/redis"}
)
REST = Event("rest", _rest)
