#!/usr/bin/env python3
"""Prints the licences of all libraries in the program: cargo metadata ... | licences.py

Most of these licences require that their text is distributed with the program.
"""

import json
import re
import sys
from collections import defaultdict
from pathlib import Path

LICENCE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)

metadata = json.load(sys.stdin)
packages = {package["id"]: package for package in metadata["packages"]}
nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}

root = metadata["resolve"]["root"]
linked, waiting = set(), [root]
while waiting:
    package = waiting.pop()
    if package not in linked:
        linked.add(package)
        for dependency in nodes[package]["deps"]:
            if any(kind["kind"] is None for kind in dependency["dep_kinds"]):
                waiting.append(dependency["pkg"])

users = defaultdict(list)
print("Keswick contains these libraries:\n")
libraries = linked - set(metadata["workspace_members"])
for package in sorted((packages[name] for name in libraries), key=lambda it: (it["name"], it["version"])):
    name = f"{package['name']} {package['version']}"
    print(f"  {name}: {package['license'] or 'see below'}")
    for path in sorted(Path(package["manifest_path"]).parent.rglob("*")):
        if LICENCE.match(path.name) and path.suffix in ("", ".md", ".txt") and path.is_file():
            users[path.read_text(errors="replace").strip()].append(name)
for text, names in users.items():
    print(f"\n{'=' * 80}\n{', '.join(dict.fromkeys(names))}\n{'=' * 80}\n\n{text}")
