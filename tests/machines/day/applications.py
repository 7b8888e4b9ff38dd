"""The Compose projects of the day, as their owner deploys, edits and audits them from a laptop."""

import re
import shutil
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from day.browser import Browser, form
from day.machines import Production
from harness.bench import BINARY, ROOT, wait_until

SHOP = "https://shop.example.test"
BLOG = "https://blog.example.test"
NOTES = "https://notes.example.test"
NOTES_CHAT = "wss://notes.example.test/chat"
NOTES_PORT = "http://notes.example.test:8081"
NOTES_GATEWAY = "http://api.example.test"
OFFICE = "https://office.example.test"
CONTACT = "https://contact.example.test"
PASSWORD = "a-password-of-the-day"

_PROJECTS = Path(__file__).with_name("projects")
# The night comes once a minute.
_VARIABLES = f"""
SHOP_HOST={SHOP.removeprefix("https://")}
SECRET_KEY=a-key-of-the-day
DB_PASSWORD={PASSWORD}
REPORT_SCHEDULE="* * * * *"
"""


def is_service(pod: Any) -> bool:
    """The other pods of a project are those of its jobs and migrations."""
    return all(owner["kind"] != "Job" for owner in pod["metadata"].get("ownerReferences", []))


class Project:
    """A copy of a project's folder on the laptop."""

    source: Path
    databases: tuple[str, ...] = ()

    def __init__(self, production: Production) -> None:
        self.name = self.source.name
        self.production = production
        self.dir = shutil.copytree(self.source, production.laptop.home / self.name)
        (self.dir / ".env").write_text(_VARIABLES)

    def compose(self, *arguments: str, **options: Any) -> CompletedProcess[str]:
        return self.production.laptop.run("env", "-C", self.dir, BINARY, "compose", *arguments, **options)

    def install(self) -> None:
        self.compose("up", "--build")

    def edit(self, name: str, pattern: str, replacement: str) -> None:
        text, count = re.subn(pattern, replacement, (self.dir / name).read_text())
        assert count, f"{name} of {self.name} has no {pattern}"
        (self.dir / name).write_text(text)

    def log(self, service: str) -> list[str]:
        return self.compose("logs", "--all", "--no-log-prefix", service).stdout.splitlines()

    def stored(self) -> dict[str, set[str]]:
        """The writes that the project has, by store. Uploads are audited by downloading them."""
        raise NotImplementedError


class _PostgresProject(Project):
    def query(self, sql: str) -> set[str]:
        return set(self.compose("exec", "-T", "db", "psql", "-U", "postgres", "-Atc", sql).stdout.splitlines())


class Shop(_PostgresProject):
    source = ROOT / "manifests/shop"
    databases = ("db",)

    def install(self) -> None:
        (self.dir / "db_password").write_text(PASSWORD)
        super().install()

    def stored(self) -> dict[str, set[str]]:
        return {"shop/orders": self.query("select name from orders")}


class Notes(_PostgresProject):
    source = _PROJECTS / "notes"
    databases = ("db", "redis")

    def install(self) -> None:
        super().install()
        self.production.laptop.skiff("gateway", "install")
        self.production.laptop.skiff("apply", "-f", self.dir / "gateway.yaml")
        self.production.laptop.kubectl(
            "-n", "notes", "wait", "--for=condition=Programmed", "--timeout=2m", "gateway/api"
        )

    def stored(self) -> dict[str, set[str]]:
        def is_queue_empty() -> bool:
            keys = ("bull:index:wait", "bull:index:active")
            return self.compose("exec", "-T", "redis", "redis-cli", "exists", *keys).stdout.strip() == "0"

        wait_until("the worker has emptied the queue", is_queue_empty, pause=1)
        return {
            "notes/rows": self.query("select body from notes"),
            "notes/queue": self.query("select body from notes where is_indexed"),
        }


class Blog(Project):
    source = _PROJECTS / "blog"
    databases = ("db",)

    @staticmethod
    async def run_installer(browser: Browser) -> None:
        passwords = {"admin_password": PASSWORD, "admin_password2": PASSWORD}
        settings = form(weblog_title="Blog", user_name="editor", admin_email="editor@example.test", **passwords)
        await browser.fetch(f"{BLOG}/wp-admin/install.php?step=2", settings, containing=b"Success!")

    def stored(self) -> dict[str, set[str]]:
        comments = self.compose("exec", "-T", "db", "mariadb", "-BNe", "select comment_content from blog.wp_comments")
        return {"blog/comments": set(comments.stdout.splitlines())}


class Contact(Project):
    source = _PROJECTS / "contact"

    def stored(self) -> dict[str, set[str]]:
        return {
            "contact/messages": set(self.compose("exec", "-T", "form", "cat", "/data/messages").stdout.splitlines())
        }
