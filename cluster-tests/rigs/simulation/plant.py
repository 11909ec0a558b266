#!/usr/bin/env python3
# mypy: ignore-errors
"""Checks that the simulation finds each fault of planted.toml within 200 seeds.

All faults are planted in one copy of the source tree, each behind a switch, so that the copy is compiled only once.
The copy and its build are in target/planted, or in the folder "planted" of CARGO_TARGET_DIR.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
SEEDS = 200

# The function through which planted code finds out whether its fault is switched on.
SWITCH = """
pub(crate) fn planted(name: &str) -> bool {
    static NAME: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    NAME.get_or_init(|| std::env::var("KES_PLANTED").unwrap_or_default()) == name
}
"""

Fault = dict[str, Any]


def edited_files(faults: list[Fault], openraft: Path) -> dict[str, str]:
    """Returns the new content of each file that a fault changes. Files of openraft begin with "openraft/"."""

    def read(name: str) -> str:
        inside = name.removeprefix("openraft/")
        return (ROOT / name if inside == name else openraft / inside).read_text()

    crates = [str(path.relative_to(ROOT)) for path in ROOT.glob("src/*/lib.rs")]
    files = {name: "#![allow(unused)]\n" + read(name) + SWITCH for name in [*crates, "openraft/src/lib.rs"]}
    # Leave out the program, so that the compiler only optimizes the code that the simulation calls.
    files["src/lib.rs"] = ""
    files["src/main.rs"] = "fn main() {}\n"
    for fault in faults:
        for edit in fault["edits"]:
            text = files.get(edit["file"]) or read(edit["file"])
            if (count := text.count(edit["old"])) != 1:
                sys.exit(f"planted.toml, {fault['name']}: {edit['file']} has this text {count} times: {edit['old']}")
            new = edit["new"].replace("PLANTED", f'crate::planted("{fault["name"]}")').replace("OLD", edit["old"])
            files[edit["file"]] = text.replace(edit["old"], new)
    return files


def find_openraft() -> Path:
    """Returns the folder with the source code of openraft."""
    command = ["cargo", "metadata", "--locked", "--format-version=1"]
    packages = json.loads(subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout)["packages"]
    return next(Path(package["manifest_path"]).parent for package in packages if package["name"] == "openraft")


def write_copy(copy: Path, openraft: Path, files: dict[str, str]) -> None:
    """Copies the project and openraft to `copy`, with `files` instead of the originals."""
    folders = [ROOT / name for name in (".cargo", "cluster-tests", "proto", "scripts", "src")]
    originals = {str(path.relative_to(ROOT)): path for folder in folders for path in folder.rglob("*")}
    originals |= {f"openraft/{path.relative_to(openraft)}": path for path in openraft.rglob("*")}
    originals |= {name: ROOT / name for name in ("Cargo.toml", "Cargo.lock")}
    patch = '\n[patch.crates-io]\nopenraft = { path = "openraft" }\n'
    manifest = (ROOT / "Cargo.toml").read_text().replace("exclude = [", 'exclude = ["openraft", ')
    files = {**files, "Cargo.toml": manifest + patch}
    for name, original in originals.items():
        if not original.is_file() or "target" in Path(name).parts:
            continue
        content = files[name].encode() if name in files else original.read_bytes()
        # Leave unchanged files alone, so that cargo compiles only what has changed since the last call.
        if not (copy / name).exists() or (copy / name).read_bytes() != content:
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            (copy / name).write_bytes(content)
            shutil.copymode(original, copy / name)
    # Record the patch in the copy's lock file.
    subprocess.run(["cargo", "metadata", "--format-version=1"], cwd=copy, check=True, stdout=subprocess.DEVNULL)


def simulate(copy: Path, fault: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs the copy's simulation with `fault` switched on."""
    environment = {**os.environ, "KES_PLANTED": fault, "CARGO_TARGET_DIR": str(copy.parent / "build")}
    command = [copy / "cluster-tests/rigs/simulation/run.sh", *arguments]
    return subprocess.run(command, env=environment, check=False, capture_output=True, text=True)


def search(copy: Path, fault: str) -> tuple[bool, str]:
    """Returns whether a seed fails with `fault` but passes without it, and a description of the result."""
    searched = simulate(copy, fault, "search", f"--count={SEEDS}", "--on-failure=stop")
    failures = re.findall(r"^seed (\d+) violates (\w+)", searched.stderr, re.MULTILINE)
    if not failures:
        return False, f"not found within {SEEDS} seeds" if searched.returncode == 0 else searched.stderr
    seed, invariant = min(failures, key=lambda failure: int(failure[0]))
    if simulate(copy, "", "search", f"--from={seed}", "--count=1", "--on-failure=stop").returncode != 0:
        return False, f"seed {seed} fails even without the fault"
    return True, f"seed {seed} violates {invariant}"


def main() -> int:
    """Runs the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="the faults to search for (default: all)")
    parser.add_argument("--check", action="store_true", help="only check that all edits still fit the code")
    arguments = parser.parse_args()
    faults = tomllib.loads(Path(__file__).with_name("planted.toml").read_text())["faults"]
    names = [fault["name"] for fault in faults]
    if unknown := [name for name in arguments.names if name not in names]:
        parser.error(f"planted.toml has no fault named {', '.join(unknown)}")
    openraft = find_openraft()
    files = edited_files(faults, openraft)
    if arguments.check:
        return 0
    copy = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "planted/source"
    write_copy(copy, openraft, files)
    print(f"compiling {copy}", flush=True)
    if (built := simulate(copy, "", "--help")).returncode != 0:
        sys.exit(built.stderr)
    are_all_found = True
    for name in arguments.names or names:
        is_found, result = search(copy, name)
        are_all_found &= is_found
        print(f"{name}: {result}", flush=True)
    return 0 if are_all_found else 1


if __name__ == "__main__":
    sys.exit(main())
