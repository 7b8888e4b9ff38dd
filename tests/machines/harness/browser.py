"""Runs `skiff dashboard` and a headless Chromium on the operator's machine of a bench."""

import contextlib
import importlib.util
import os
import re
import shutil
import subprocess

from harness.bench import BINARY, ENVIRONMENT, ROOT, network_of, wait_until
from harness.tools import fail_without

CHROMIUM = os.environ.get("SKIFF_CHROMIUM") or shutil.which("chromium")
AXE = ROOT / "cli/dashboard/web/node_modules/axe-core/axe.min.js"
FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]
TIMEOUT_MS = 60_000

MARKUP = '"><img src=x onerror=alert(1) class=planted><script>alert(2)</script>{{7*7}}'
ESCAPES = "\x1b[31mred\x1b]8;;http://example.com\x07link\x1b[2J\u202e"


def read_link(process):
    """The next link that `skiff dashboard` prints."""
    for line in process.stdout:
        if found := re.search(r"http://127\.0\.0\.1:\d+/#token=\w+", line):
            return found[0]
    raise AssertionError(f"the dashboard exited with {process.wait()}")


def expect(locator):
    """Playwright's `expect`. Only the long suite installs Playwright, so it is imported on use."""
    from playwright.sync_api import expect

    expect.set_options(timeout=TIMEOUT_MS)
    return expect(locator)


class Dashboard:
    """A `with` block in which `page` is signed in. It fails on a script error, a CSP violation or a JavaScript dialog."""

    def __init__(self, bench, kubeconfig, *flags):
        self.bench, self.errors = bench, []
        self._command = [BINARY, "dashboard", "--no-open", "--kubeconfig", str(kubeconfig), *flags]

    def __enter__(self):
        if not (importlib.util.find_spec("playwright") and CHROMIUM and AXE.exists()):
            fail_without("Playwright, Chromium and axe-core")
        playwright = importlib.import_module("playwright.sync_api")

        with contextlib.ExitStack() as stack, network_of(self.bench.pid):
            self.process = subprocess.Popen(self._command, stdout=subprocess.PIPE, text=True, env=ENVIRONMENT)
            stack.enter_context(self.process)
            stack.callback(self.process.kill)
            self.link = read_link(self.process)
            self.url = self.link.split("#")[0]
            chromium = stack.enter_context(playwright.sync_playwright()).chromium
            self.browser = chromium.launch(executable_path=CHROMIUM, args=FLAGS, env=ENVIRONMENT)
            stack.callback(self.browser.close)
            self.page = self.new_page()
            self.page.goto(self.link)
            self.page.get_by_role("heading", level=1).wait_for()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, kind, *_):
        with self._stack:
            if kind:
                print("The page showed:", self.page.locator("body").inner_text()[:5000], self.errors)
        assert kind or not self.errors, self.errors

    def new_page(self):
        """A page of a new browser profile."""
        page = self.browser.new_context(viewport={"width": 1280, "height": 800}, reduced_motion="reduce").new_page()
        page.set_default_timeout(TIMEOUT_MS)
        page.on("pageerror", lambda error: self.errors.append(error.stack or str(error)))
        page.on("dialog", lambda dialog: (self.errors.append(f"dialog: {dialog.message}"), dialog.dismiss()))
        violation = re.compile("Content Security Policy|Trusted")
        page.on("console", lambda message: violation.search(message.text) and self.errors.append(message.text))
        return page

    def go(self, route):
        """Opens a route such as "workloads/Pod/default/web-0", and waits until nothing on it is loading."""
        self.page.evaluate(
            "route => { location.hash = route; return new Promise(done => setTimeout(done, 50)) }", f"#/{route}"
        )
        expect(self.page.locator(".loading")).to_have_count(0)

    def set_theme(self, theme, page=None):
        (page or self.page).emulate_media(color_scheme=theme)
        expect((page or self.page).locator("html")).to_have_attribute("data-theme", theme)

    def check_accessibility(self, page=None):
        """Asserts that axe finds no violation in either theme."""
        page = page or self.page
        if not page.evaluate("'axe' in window"):
            page.evaluate(AXE.read_text())
        for theme in ("dark", "light"):
            self.set_theme(theme, page)
            violations = page.evaluate("async () => (await axe.run({preload: false})).violations")
            found = [(v["id"], node["html"], node.get("failureSummary")) for v in violations for node in v["nodes"]]
            assert not found, f"{page.url}, {theme} theme: {found}"

    def screenshot(self, path, **options):
        self.page.screenshot(path=path, **options)


def inspect(dashboard, name):
    """Checks the current view with axe, and that it fits a phone."""
    page, directory = dashboard.page, os.environ.get("SKIFF_SCREENSHOTS")
    dashboard.check_accessibility()
    for width, theme in ((360, "dark"), (1280, "light")):
        page.set_viewport_size({"width": width, "height": 800})
        wait_until(f"{name} fits {width} px", lambda w=width: page.evaluate("document.body.scrollWidth") <= w)
        if directory:
            dashboard.set_theme(theme)
            dashboard.screenshot(f"{directory}/{name}-{width}.png", full_page=True)


def press(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()
