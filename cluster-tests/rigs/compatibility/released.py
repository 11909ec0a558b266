#!/usr/bin/env -S python3 -B
"""Saves the data of a release, and checks that later programs can still use it.

  released.py make   KES DATA      stores every kind of data with the program KES, and packs it as DATA
  released.py check  KES DATA      checks that KES serves everything in a copy of DATA, also after it has replayed the logs
  released.py roll   OLD NEW DATA  upgrades clusters from OLD to NEW under load, and downgrades them
  released.py mix    TWO ONE DATA  kills the leaders of a cluster in which two nodes run the program TWO, and one runs ONE
  released.py faults ONE TWO DATA  lets ONE lead two nodes of TWO through a lost disk, a power cut, slow disks and slow links

A program may be compressed (kes.xz). DATA is a .tar.xz file. The exit code is 0 if all checks pass.
"""

import os
import signal
import sys
import tarfile
import tempfile
from pathlib import Path

from deployment import Failure
from released_check import check
from released_faults import faults
from released_make import make
from released_mix import mix
from released_roll import roll
from server import Program, isolate, unpack

# Number of arguments of each verb.
VERBS = {"make": 2, "check": 2, "roll": 3, "mix": 3, "faults": 3}


def load_program(path: Path, work: Path) -> Program:
    return unpack(path, Path(tempfile.mkdtemp(dir=work))) if path.suffix == ".xz" else Program(None, path)


def run(verb: str, programs: list[Program], data: Path, directory: Path) -> str:
    """Runs a verb in a new directory, and returns its summary."""
    directory.mkdir()
    if verb == "make":
        summary = make(programs[0], directory)
        with tarfile.open(data, "w:xz") as archive:
            archive.add(directory, ".")
        return summary
    with tarfile.open(data) as archive:
        archive.extractall(directory, filter="data")
    if verb == "check":
        return check(programs[0], directory)
    return {"roll": roll, "mix": mix, "faults": faults}[verb](programs[0], programs[1], directory)


def main(verb: str = "", *arguments: str) -> int:
    if VERBS.get(verb) != len(arguments):
        print(__doc__, file=sys.stderr)
        return 2
    *paths, data = (Path(os.path.abspath(argument)) for argument in arguments)
    isolate(*(["--write", str(data.parent)] if verb == "make" else []))
    # Exit by an exception, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as work:
        try:
            print(run(verb, [load_program(path, Path(work)) for path in paths], data, Path(work, "data")))
        except (Failure, OSError, RuntimeError) as error:
            print(f"FAILED: {data}: {error}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
