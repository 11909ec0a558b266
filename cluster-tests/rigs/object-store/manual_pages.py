"""Reads the commands of the manual."""

import shlex
from pathlib import Path

from machines import shell

ROOT = Path(__file__).resolve().parents[3]
BLOCKS = ROOT / "cluster-tests/rigs/common/manual-blocks.sh"


def commands(page: str, title: str, number: int = 0, language: str = "sh") -> str:
    """Returns the blocks of a section, or only the one with that number."""
    arguments = shlex.join([f"{ROOT}/src/docs/{page}", title, language, str(number)])
    return shell(f". {BLOCKS}; commands {arguments}")
