"""Runs the ```sh blocks of each tutorial and task page, in order, in one `bash -e` on a machine with no route out.

Such a tutorial starts and stops its own cluster. A task page gets one from `skiff up`, with KUBECONFIG set. Images
come from a stand-in for Docker Hub. test_docs_console.py runs the ```console blocks.
"""

import os
import re

import pytest

from harness.bench import BINARY, KUBECTL, ROOT, run
from harness.build_cache import wordpress_build_cache
from harness.docker_hub import USE_AS_MIRROR, docker_hub
from harness.manual import PAGES, TIMEOUT_SECONDS, blocks
from harness.tools import require_programs

pytestmark = pytest.mark.long

SH_PAGES = [page for page in PAGES if page.startswith(("tutorials/", "tasks/")) and blocks(page, "sh")]
ALONE_PAGES = ("tutorials/kubernetes", "tutorials/wordpress")
PROGRAMS = ("curl", "jq", "openssl", "nft")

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
{USE_AS_MIRROR}
cd '{ROOT}'
"""
TASK_CLUSTER = """
skiff up --servers 1 --agents 2
export KUBECONFIG=/var/lib/skiff/local/kubeconfig
"""


@pytest.mark.parametrize(
    "page", [pytest.param(page, marks=pytest.mark.alone) if page in ALONE_PAGES else page for page in SH_PAGES]
)
def test_commands_succeed(page, bench):
    commands = "\n".join(blocks(page, "sh"))
    require_programs(*(name for name in PROGRAMS if re.search(rf"\b{name} ", commands)))

    setup = PRELUDE
    if "manifests/wordpress/" in commands:
        setup += wordpress_build_cache()
    if page.startswith("tasks/"):
        setup += TASK_CLUSTER

    machine = bench.boot("laptop")
    (machine.var_lib / "page.sh").write_text(setup + commands)
    with docker_hub(bench):
        status = machine.spawn("bash", "-e", "/var/lib/page.sh").wait(TIMEOUT_SECONDS)
    print(machine.log())
    assert status == 0, "a command failed; see the end of the log"
    if page.startswith("tutorials/"):
        assert not (machine.data_dir / "local").exists(), "the tutorial must end with `skiff down`"


@pytest.mark.alone
def test_storage_demo(bench):
    setup = PRELUDE + wordpress_build_cache()
    dockerfile = (ROOT / "manifests/demo/storage/Dockerfile").read_text()
    cache = f"--data-dir={os.environ['SKIFF_DEBIAN']}/builds"
    run(BINARY, "build", cache, "--tag", "postgres:cache", "-", input=dockerfile, timeout=TIMEOUT_SECONDS)

    machine = bench.boot("laptop")
    status = machine.spawn("bash", "-ec", setup + "skiff demo --storage --no-time-limits --dir /var/lib/demo").wait(
        TIMEOUT_SECONDS
    )

    print(machine.log())
    assert status == 0
    for expected in ["acknowledged commits lost: 0", "Fencing", "Volume attach", "Readiness"]:
        assert expected in machine.log()
