#!/usr/bin/env python3
# mypy: ignore-errors
"""Writes a container image for several architectures as an OCI archive: image.py OUT DATE NAME ARCH=FOLDER...

FOLDER/base and FOLDER/program hold the files of an architecture, and each becomes one layer. The settings come from
the last stage of scripts/Dockerfile, including the health check, which OCI build tools omit. DATE is in seconds
since 1970. The same files always produce the same archive.
"""

import gzip
import hashlib
import io
import json
import re
import shlex
import sys
import tarfile
from datetime import datetime, timezone
from pathlib import Path

DOCKERFILE = Path(__file__).parent.parent / "Dockerfile"
UNITS = {"s": 10**9, "m": 60 * 10**9}


def settings():
    """Returns the container configuration, parsed from the last stage of the Dockerfile."""
    stage = DOCKERFILE.read_text().replace("\\\n", " ").split("\nFROM ")[-1]
    config = {"Env": [], "Labels": {}, "Volumes": {}, "ExposedPorts": {}}
    for line in stage.splitlines()[1:]:
        instruction, _, rest = line.partition(" ")
        match instruction:
            case "USER":
                config["User"] = rest
            case "ENV":
                config["Env"] += shlex.split(rest)
            case "LABEL":
                config["Labels"] |= dict(label.split("=", 1) for label in shlex.split(rest))
            case "VOLUME":
                config["Volumes"] |= {path: {} for path in rest.split()}
            case "EXPOSE":
                config["ExposedPorts"] |= {f"{port}/tcp": {} for port in rest.split()}
            case "ENTRYPOINT" | "CMD":
                config[instruction.capitalize()] = json.loads(rest)
            case "HEALTHCHECK":
                options, _, command = rest.partition("CMD ")
                check = {"Test": ["CMD", *json.loads(command)]}
                for name, number, unit in re.findall(r"--([a-z-]+)=(\d+)([sm])", options):
                    key = "".join(word.capitalize() for word in name.split("-"))
                    check[key] = int(number) * UNITS[unit]
                config["Healthcheck"] = check
            case "COPY" | "" | "#":
                pass
            case _:
                sys.exit(f"{DOCKERFILE}: unknown instruction: {line}")
    return config


def add(archive, name, data, date):
    entry = tarfile.TarInfo(name)
    entry.size, entry.mtime, entry.mode = len(data), date, 0o644
    archive.addfile(entry, io.BytesIO(data))


def layer(folder, date):
    """Archives the files below a folder, with root as their owner and `date` as their modification time."""

    def neutral(entry):
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        entry.mtime = date
        return entry

    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for path in sorted(folder.rglob("*")):
            archive.add(path, str(path.relative_to(folder)), recursive=False, filter=neutral)
    return data.getvalue()


def main(out, date, name, *architectures):
    date = int(date)
    created = datetime.fromtimestamp(date, timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    blobs = {}

    def blob(kind, data, **more):
        if isinstance(data, dict):
            data = json.dumps(data, separators=(",", ":")).encode()
        digest = hashlib.sha256(data).hexdigest()
        blobs[digest] = data
        media_type = f"application/vnd.oci.image.{kind}"
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(data), **more}

    manifests = []
    for architecture in architectures:
        arch, _, folder = architecture.partition("=")
        layers = [layer(Path(folder, part), date) for part in ("base", "program")]
        config = {
            "created": created,
            "architecture": arch,
            "os": "linux",
            "config": settings(),
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(data).hexdigest()}" for data in layers]},
            "history": [{"created": created, "created_by": "scripts/release.sh"} for _ in layers],
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": blob("config.v1+json", config),
            "layers": [blob("layer.v1.tar+gzip", gzip.compress(data, mtime=0)) for data in layers],
        }
        manifests.append(blob("manifest.v1+json", manifest, platform={"architecture": arch, "os": "linux"}))

    index = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": manifests}
    annotations = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name.rpartition(":")[2]}
    top = {"schemaVersion": 2, "manifests": [blob("index.v1+json", index, annotations=annotations)]}
    with tarfile.open(out, "w") as archive:
        add(archive, "oci-layout", b'{"imageLayoutVersion":"1.0.0"}', date)
        add(archive, "index.json", json.dumps(top, separators=(",", ":")).encode(), date)
        for digest, data in sorted(blobs.items()):
            add(archive, f"blobs/sha256/{digest}", data, date)


main(*sys.argv[1:])
