#!/usr/bin/env python3
"""Runs a command, and then stops all processes that it has left behind, including daemons: supervise.py COMMAND..."""

import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

PR_SET_CHILD_SUBREAPER = 36

# Seconds that processes get to clean up before they are killed.
GRACE = 20

# Seconds for which a busy shell can delay the signal for its process group.
SHELL_TIMEOUT = 5


class Process(NamedTuple):
    pid: int
    parent: int
    group: int
    is_busy_shell: bool


def processes() -> Iterator[Process]:
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, ValueError):
            start, rest = Path("/proc", pid, "stat").read_bytes().rsplit(b")", 1)
            state, parent, group = rest.split()[:3]
            yield Process(int(pid), int(parent), int(group), start.endswith(b"(bash") and state in b"RD")


def children() -> list[int]:
    """Returns the running children of this process, including the orphans that it has adopted."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return []

    return [process.pid for process in processes() if process.parent == os.getpid()]


def interrupt(group: int) -> None:
    """Sends SIGTERM once the group's shells wait. While Bash starts a command, it may miss the signal or skip its EXIT trap."""
    deadline = time.monotonic() + SHELL_TIMEOUT
    previous = None
    while time.monotonic() < deadline:
        # One scan would miss a process that starts during it.
        members = [process for process in processes() if process.group == group]
        if members == previous and not any(process.is_busy_shell for process in members):
            break
        previous = members
        time.sleep(0.01)
    os.killpg(group, signal.SIGTERM)


def stop_children(notified_group: int | None) -> None:
    """Sends each child one SIGTERM, because a second one would interrupt the clean-up of a shell script."""
    notified: set[int] = set()
    began = time.monotonic()
    # The time limit is for a process that hangs in the kernel.
    while (pids := children()) and (waited := time.monotonic() - began) < 2 * GRACE:
        for pid in pids:
            with suppress(OSError):
                if waited > GRACE:
                    os.kill(pid, signal.SIGKILL)
                elif pid not in notified and os.getpgid(pid) != notified_group:
                    os.kill(pid, signal.SIGTERM)
                os.kill(pid, signal.SIGCONT)
        notified.update(pids)
        time.sleep(0.05)


def main() -> int:
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) != 0:
        sys.exit("supervise.py cannot adopt orphans")

    # At a terminal, the command stays in the foreground process group, and handles Ctrl+C itself.
    has_own_group = not os.isatty(0)
    signals = {signal.SIGCHLD, signal.SIGHUP, signal.SIGINT, signal.SIGTERM}
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)

    def prepare_child() -> None:
        if has_own_group:
            os.setpgrp()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    command = subprocess.Popen(sys.argv[1:], close_fds=False, preexec_fn=prepare_child)
    while (received := signal.sigwait(signals)) == signal.SIGCHLD or (received == signal.SIGINT and not has_own_group):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == command.pid:
                stop_children(None)
                code = os.waitstatus_to_exitcode(ended[1])
                return code if code >= 0 else 128 - code

    if has_own_group:
        interrupt(command.pid)
    stop_children(command.pid if has_own_group else None)
    return 128 + received


if __name__ == "__main__":
    sys.exit(main())
