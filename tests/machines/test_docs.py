"""Runs the ```sh blocks of each tutorial and task page, in order, in one `bash -e` on a machine with no route out.

A tutorial starts and stops its own cluster. A task page gets one from `skiff up`, with KUBECONFIG set. In place of
Docker Hub, every `skiff up` is followed by an import of busybox under the name that manifests/hello uses.
"""

import os
import re
import shutil
import tarfile

import pytest

from bench import BINARY, KUBECTL, ROOT, run, write_image

pytestmark = pytest.mark.long

PAGES = [page for section in ("tutorials", "tasks") for page in sorted((ROOT / "docs" / section).glob("*.md"))]
BLOCK = re.compile(r"^ *```sh\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
PROGRAMS = ("curl", "jq", "openssl", "nft")
TIMEOUT_SECONDS = 600

# Overlays discard whatever a page writes to the repository, /etc or /tmp.
PRELUDE = f"""
trap 'echo "FAILED with status $?: $BASH_COMMAND" >&2' ERR
export HOME=/var/lib/home PATH=/run/bin:$PATH
mkdir -p $HOME /run/bin
cp /etc/resolv.conf /run/resolv.conf
for dir in '{ROOT}' /etc /tmp; do
    layer=$(mktemp -d -p /run); mkdir $layer/upper $layer/work; chmod --reference="$dir" $layer/upper
    mount -t overlay -o "lowerdir=$dir,upperdir=$layer/upper,workdir=$layer/work" overlay "$dir"
done
cp --remove-destination /run/resolv.conf /etc/resolv.conf
ln -s '{os.path.abspath(BINARY)}' /run/bin/skiff
ln -s '{KUBECTL}' /run/bin/kubectl
skiff() {{
    command skiff "$@" || return
    if [ "$1" = up ] && [[ $* != *--dir* ]]; then KUBECONFIG=$LOCAL command skiff image import /var/lib/busybox.tar; fi
}}
LOCAL=/var/lib/skiff/local/kubeconfig
cd '{ROOT}'
"""
TASK_CLUSTER = """
skiff up --servers 1 --agents 2
export KUBECONFIG=$LOCAL
"""
# The image of `skiff demo`: the binary and its libraries.
DEMO_IMAGE = r"""
(
    mkdir -p /var/lib/demo/root/etc; cd /var/lib/demo
    install -d -m 1777 root/tmp
    strip -o root/skiff /run/bin/skiff || cp /run/bin/skiff root/skiff
    ldd root/skiff | grep -o '/[^ ]*' | xargs -r cp --parents -t root
    echo 'hosts: files dns' >root/etc/nsswitch.conf
    printf 'FROM scratch\nCOPY root /\nENTRYPOINT ["/skiff"]\n' >Dockerfile
    skiff build -q -t skiff.local/demo:latest --push .
)
"""


def write_busybox(bench, path):
    with tarfile.open(bench.image()) as archive:
        write_image(path, "docker.io/library/busybox:stable", archive.extractfile("layer.tar").read())


def wordpress_build_cache():
    """Returns commands that mount a build cache from which the WordPress images build offline.

    The cache is shared with the WordPress scenario. Filling it needs the Debian mirror, so that happens outside the
    machine, and only after a Dockerfile has changed.
    """
    debian = os.environ.get("SKIFF_DEBIAN") or pytest.skip("needs $SKIFF_DEBIAN, from tests/tools/install --long")
    build = (BINARY, "build", "--quiet", f"--data-dir={debian}/builds", "--tag")
    run(*build, "debian:bookworm-slim", f"{debian}/base", timeout=TIMEOUT_SECONDS)
    for name in ("mariadb", "wordpress"):
        run(*build, f"skiff.local/{name}:1", ROOT / "manifests/wordpress" / name, timeout=TIMEOUT_SECONDS)
    return f"mkdir -p /var/lib/skiff/build; mount --bind '{debian}/builds' /var/lib/skiff/build\n"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: f"{page.parent.name}/{page.stem}")
def test_commands_succeed(page, bench):
    commands = "\n".join(BLOCK.findall(page.read_text()))
    if not commands:
        pytest.skip("the page has no sh block")
    if missing := [name for name in PROGRAMS if re.search(rf"\b{name} ", commands) and not shutil.which(name)]:
        pytest.skip(f"needs {', '.join(missing)}")

    setup = PRELUDE
    if "manifests/wordpress/" in commands:
        setup += wordpress_build_cache()
    if page.parent.name == "tasks":
        setup += TASK_CLUSTER
        # The image is as large as the binary, so only pages that use it get it.
        if re.search(r"skiff\.local/demo|manifests/(demo|workloads)", commands):
            setup += DEMO_IMAGE

    machine = bench.boot("laptop")
    write_busybox(bench, machine.var_lib / "busybox.tar")
    (machine.var_lib / "page.sh").write_text(setup + commands)
    status = machine.spawn("bash", "-e", "/var/lib/page.sh").wait(TIMEOUT_SECONDS)
    print(machine.log())
    assert status == 0, "a command failed; see the end of the log"
    if page.parent.name == "tutorials":
        assert not (machine.data_dir / "local").exists(), "the tutorial must end with `skiff down`"
