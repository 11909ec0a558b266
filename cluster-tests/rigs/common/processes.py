"""Runs servers and waits for conditions. Each rig that uses this file has a symbolic link to it."""

import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

# Limit of each wait in seconds. It is long because a busy machine is slow.
TIMEOUT = 120

T = TypeVar("T")


def repeat(attempt: Callable[[], T], is_final: Callable[[T], bool], seconds: float = TIMEOUT) -> T:
    """Repeats an attempt until its result is final or the time limit has passed, and returns the last result."""
    began = time.monotonic()
    while not is_final(result := attempt()) and (waited := time.monotonic() - began) < seconds:
        time.sleep(0.1 if waited < 3 else 0.5)
    return result


def wait_for(what: str, condition: Callable[[], object], seconds: float = TIMEOUT) -> None:
    if not repeat(condition, bool, seconds):
        raise TimeoutError(f"timed out waiting for {what}")


def cluster_section(name: str, members: Mapping[str, str], path: str) -> dict[str, object]:
    """Returns the section `cluster` of the founding member `name`, whose data directory is `path`."""
    return {"name": name, "address": members[name], "path": path, "root_key": {"file": "root.key"}, "members": members}


class Process:
    """A program that runs in the directory of its log file, with only the given environment variables. It can be restarted."""

    def __init__(self, log: Path) -> None:
        self.log = log
        self.child: subprocess.Popen[bytes] | None = None

    def spawn(self, command: Sequence[str], **variables: str) -> None:
        with self.log.open("ab") as errors, self.log.with_suffix(".out").open("ab") as output:
            self.child = subprocess.Popen(
                command, cwd=self.log.parent, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=errors
            )

    def start_server(self, program: Path | str, config: str, **variables: str) -> None:
        self.spawn([str(program), "server", "--config", config], **variables)

    def is_running(self) -> bool:
        return self.child is not None and self.child.poll() is None

    def check_running(self) -> None:
        if not self.is_running():
            raise RuntimeError(f"{self.log.stem} has exited:\n{self.log.read_text()[-2000:]}")

    def has_logged(self, text: str) -> bool:
        """Returns whether the log has `text`. Fails if the log is empty, because a check for an absent text would always pass."""
        log = self.log.read_text()
        assert log, f"{self.log} is empty"
        return text in log

    def stop(self) -> None:
        if self.child:
            self.child.terminate()
            self.child.wait(TIMEOUT)

    def kill(self) -> None:
        if self.child:
            self.child.kill()
            self.child.wait()
