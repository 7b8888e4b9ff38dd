"""A Compose project that a test provides as the text of its files."""

import json

from harness.bench import BINARY, IMAGE


class Project:
    """Runs `skiff compose` on the first server, in a folder with these files."""

    def __init__(self, cluster, name, files):
        self.machine, self.dir = cluster.servers[0], cluster.bench.dir / name
        self.dir.mkdir()
        for path, text in files.items():
            (self.dir / path).write_text(text.replace("IMAGE", IMAGE))

    def __call__(self, *arguments, **options):
        return self.machine.run("env", "-C", self.dir, BINARY, "compose", *arguments, timeout=300, **options)

    def pods(self, service):
        return json.loads(self("ps", "-o", "json", service).stdout)

    def address(self, service):
        host, port = self.pods(service)[0]["ports"][0].split("->")[0].split(":")
        return host, int(port)
