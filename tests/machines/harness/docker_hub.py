"""A stand-in for Docker Hub on a bench, which machines use as a mirror.

It has only names that exist on Docker Hub. Its nginx is BusyBox's httpd, with nginx's port and document root.
"""

import contextlib
import hashlib
import http.server
import json
import tarfile
import threading

from harness.bench import GATEWAY, network_of

PORT = 5000
USE_AS_MIRROR = f"""
mkdir -p /etc/skiff/registries/docker.io
echo http://{GATEWAY}:{PORT} >/etc/skiff/registries/docker.io/mirrors
"""
NGINX = [
    "sh",
    "-c",
    "trap exit TERM; echo start worker processes; httpd -f -p 80 -h /usr/share/nginx/html & wait",
]
COMMANDS = {"busybox:latest": ["sh"], "busybox:stable": ["sh"], "nginx:latest": NGINX, "nginx:stable-alpine": NGINX}
OCI = "application/vnd.oci.image"


def _digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _welcome_page_layer():
    page = b"Welcome to nginx!\n"
    entry = tarfile.TarInfo("usr/share/nginx/html/index.html")
    entry.size = len(page)
    return entry.tobuf() + page.ljust(3 * tarfile.BLOCKSIZE, b"\0")


def _image_files(bench, name, **settings):
    """The media type and content of an image's manifest and blobs, by URL path."""
    repository, tag = name.split(":")
    files = {}

    def add_blob(media_type, content):
        files[f"/v2/library/{repository}/blobs/{_digest(content)}"] = (media_type, content)
        return {"mediaType": media_type, "digest": _digest(content), "size": len(content)}

    with tarfile.open(bench.image()) as archive:
        config = json.load(archive.extractfile("config.json"))
        layers = [archive.extractfile("layer.tar").read()]
    if repository == "nginx":
        layers.append(_welcome_page_layer())
    config["config"] |= {"Cmd": COMMANDS[name], **settings}
    config["rootfs"]["diff_ids"] = [_digest(layer) for layer in layers]

    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{OCI}.manifest.v1+json",
        "config": add_blob(f"{OCI}.config.v1+json", json.dumps(config).encode()),
        "layers": [add_blob(f"{OCI}.layer.v1.tar", layer) for layer in layers],
    }
    content = json.dumps(manifest).encode()
    for reference in (tag, _digest(content)):
        files[f"/v2/library/{repository}/manifests/{reference}"] = (manifest["mediaType"], content)
    return files


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        found = self.server.files.get(self.path.partition("?")[0])
        if not found:
            self.send_error(404)
            return

        media_type, content = found
        self.send_response(200)
        self.send_header("Content-Type", media_type)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Docker-Content-Digest", _digest(content))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(content)

    do_HEAD = do_GET


@contextlib.contextmanager
def docker_hub(bench):
    """Yields a function that moves a tag to an image with other settings."""
    with network_of(bench.pid):
        server = http.server.ThreadingHTTPServer((GATEWAY, PORT), _Handler)
    server.files = {"/v2/": ("application/json", b"{}")}
    for name in COMMANDS:
        server.files |= _image_files(bench, name)

    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield lambda name, **settings: server.files.update(_image_files(bench, name, **settings))
        finally:
            server.shutdown()
