"""Limits the memory of a program as a container does. Needs root."""

import os
import re
import sys
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")

# The exit code with which a suite reports that this machine can't run it.
UNAVAILABLE = 77


class MemoryGroup:
    """A control group without swap, whose processes can't lock their memory."""

    def __init__(self, name: str, mebibytes: int) -> None:
        own = re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text())
        self.is_version_1 = own is not None
        # In version 2, a group that has processes can't have children with limits.
        self.path = (ROOT / "memory" / own[1] if own else ROOT) / f"kes-test-{os.getpid()}-{name}"
        limit = mebibytes << 20
        values = {"limit_in_bytes": limit, "swappiness": 0} if own else {"max": limit, "swap.max": 0}

        try:
            self.path.mkdir()
            for file, value in values.items():
                (self.path / f"memory.{file}").write_text(str(value))
        except OSError as error:
            print(f"a memory limit can't be set: {error}")
            sys.exit(UNAVAILABLE)

    def script(self, command: str) -> str:
        """Returns a shell script that replaces its shell by `command`, inside this group."""
        return f"echo $$ >{self.path}/cgroup.procs; ulimit -l 64; exec setpriv --bounding-set -ipc_lock {command}"

    def kills(self) -> int:
        """Returns how many processes were killed for their memory."""
        events = self.path / ("memory.oom_control" if self.is_version_1 else "memory.events")
        return int(dict(line.split() for line in events.read_text().splitlines())["oom_kill"])

    def remove(self) -> None:
        self.path.rmdir()
