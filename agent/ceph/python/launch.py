"""Starts a process that is on the I/O path of volumes: launch.py MARKER PROGRAM [ARGUMENT...].

The file MARKER gets the name of the container's image, from which the agent learns what has started.
"""

import ctypes
import os
import sys

PR_SET_IO_FLUSHER = 57


def main(marker: str, command: list[str]) -> None:
    with open(marker, "w") as file:
        file.write(os.environ["IMAGE"])

    # Without this, an allocation could wait for the writeback of a volume, which waits for this process (prctl(2)).
    arguments = map(ctypes.c_ulong, (1, 0, 0, 0))
    if ctypes.CDLL(None).prctl(PR_SET_IO_FLUSHER, *arguments) == 0:
        os.execvp(command[0], command)

    # Only now, because a failover starts this script once for each volume.
    from watchdog import Watchdog  # noqa: PLC0415

    print("the node lacks CAP_SYS_RESOURCE, so a watchdog takes the place of PR_SET_IO_FLUSHER", flush=True)
    sys.exit(Watchdog(command).run())


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
