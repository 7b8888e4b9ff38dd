"""Builds the Debian root file systems that the virtual machines boot, and caches them under $SKIFF_TOOLS."""

import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from harness.bench import ROOT, locked

PACKAGES = (
    "linux-image-cloud-amd64,systemd-sysv,udev,dbus,kmod,iproute2,nftables,procps,curl,python3,docker.io,ufw,firewalld"
)
# Debian 13 has Docker's client in a package of its own.
SUITE_OPTIONS = {"trixie": ["--include=docker-cli"]}
# Tests start these themselves; the timers would only take CPU time from an emulated machine.
DISABLED = "docker.service docker.socket containerd.service firewalld.service apt-daily.timer apt-daily-upgrade.timer"
# Only what makes the image small and quick to boot.
BOOT_OPTIONS = [
    "--dpkgopt=path-exclude=/usr/share/doc/*",
    "--dpkgopt=path-exclude=/usr/share/locale/*",
    '--essential-hook=mkdir -p "$1/etc/initramfs-tools/conf.d"',
    '--essential-hook=printf "MODULES=list\\nCOMPRESSLEVEL=1\\n" >"$1/etc/initramfs-tools/conf.d/vm"',
    '--essential-hook=mkdir -p "$1/usr/share/initramfs-tools/modules.d"',
    '--essential-hook=printf "virtio_pci\\nvirtio_blk\\next4\\n" >"$1/usr/share/initramfs-tools/modules.d/vm"',
]
OPTIONS = [
    "--variant=apt",
    f"--include={PACKAGES}",
    *BOOT_OPTIONS,
    f'--customize-hook=systemctl --root "$1" disable {DISABLED}',
    '--customize-hook=systemctl --root "$1" enable systemd-networkd.service',
    '--customize-hook=echo "/dev/vda / ext4 defaults 0 0" >"$1/etc/fstab"',
]
# Debian's base system, with the kernel and the network services of a cloud server. tcpdump has an AppArmor profile.
STOCK_PACKAGES = "linux-image-cloud-amd64,apparmor,dbus,systemd-resolved,ca-certificates,curl,python3,tcpdump"
STOCK_OPTIONS = [
    "--variant=important",
    f"--include={STOCK_PACKAGES}",
    *BOOT_OPTIONS,
    '--customize-hook=systemctl --root "$1" enable systemd-networkd.service',
    '--customize-hook=printf "/dev/vda / ext4 defaults 0 0\\n/swapfile none swap sw 0 0\\n" >"$1/etc/fstab"',
    # mkfs.ext4 would turn blocks of zeros into holes, which a swap file must not have.
    '--customize-hook=head -c 256M /dev/urandom >"$1/swapfile"; chmod 600 "$1/swapfile"; mkswap -q "$1/swapfile"',
    # mmdebstrap leaves these two as they are on the building machine.
    '--customize-hook=ln -sf ../run/systemd/resolve/stub-resolv.conf "$1/etc/resolv.conf"; rm "$1/etc/hostname"',
]


def image(suite: str, stock: bool = False) -> Path:
    """Returns a directory with `root.ext4`, `vmlinuz` and `initrd.img` of a Debian release, building it if needed."""
    tools = Path(os.environ.get("SKIFF_TOOLS", ROOT / "target/tools")).resolve()
    options = STOCK_OPTIONS if stock else OPTIONS + SUITE_OPTIONS.get(suite, [])
    recipe = hashlib.sha256("\n".join(options).encode()).hexdigest()[:12]
    cached = tools / "vm" / f"{suite}-{recipe}"
    cached.parent.mkdir(parents=True, exist_ok=True)

    with locked(cached.parent):
        if not cached.exists():
            with tempfile.TemporaryDirectory(dir=cached.parent) as work:
                build(suite, options, Path(work)).rename(cached)
    return cached


def build(suite: str, options: list[str], work: Path) -> Path:
    root, result = work / "root", work / "result"
    result.mkdir()
    work.chmod(0o755)  # apt downloads as the user _apt.
    subprocess.run(["nice", "mmdebstrap", *options, suite, root], check=True)
    for name in ("vmlinuz", "initrd.img"):
        shutil.copy(next((root / "boot").glob(f"{name}-*")), result / name)
    subprocess.run(["mkfs.ext4", "-q", "-d", root, result / "root.ext4", "6G"], check=True)
    return result
