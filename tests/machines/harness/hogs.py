"""Busybox scripts that take all of one resource of a machine."""

_MEGABYTE = 's = "x"; while (length(s) < 1000000) s = s s'

BUSY_THREADS = "for i in $(seq 16); do while :; do :; done & done; wait"
# A fast disk is idle while a writer fills the page cache, so three more writers bypass the cache.
WRITE_FLOOD = (
    "write() { while :; do dd if=/dev/zero bs=1M count=64 conv=fsync,notrunc $@ 2>/dev/null; done; }; "
    "for i in 1 2 3; do write of=/data/$i oflag=direct & done; write of=/data/file"
)
LOG_FLOOD = "yes a line of the log"


def hold_memory(megabytes: int) -> str:
    fill = f"for (i = 0; i < {megabytes}; i++) a[i] = s i"
    return f"""exec awk 'BEGIN {{ {_MEGABYTE}; {fill}; system("sleep 1000000") }}'"""


def leak(megabytes_per_second: int) -> str:
    pause = f'if (i % 10 == 0) system("sleep {10 / megabytes_per_second:.2f}")'
    return f"""awk 'BEGIN {{ {_MEGABYTE}; while (1) {{ a[++i] = s i; {pause} }} }}'"""


def burst(processes: int) -> str:
    """Each takes 25 MiB."""
    return f"for i in $(seq {processes}); do dd if=/dev/zero bs=25M count=1 | sleep 1000000 & done; wait"


def fill_disk(folder: str, megabytes_per_second: int) -> str:
    """It jumps to 88 %, and grows from there. Its files are only allocated, so they take no space on the host."""
    jump = f"set -- $(df -Pk {folder} | tail -n 1); fallocate -l $((($4 - $2 * 12 / 100) * 1024)) {folder}/old"
    return f"{jump}; while sleep 1; do fallocate -l {megabytes_per_second}M $(mktemp -p {folder}); done"
