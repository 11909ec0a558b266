"""The outcome of a request or command, and the comparison of two outcomes."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, TypeAlias

# A parsed JSON value.
Json: TypeAlias = Any

# Stands in for an ID or a ciphertext that a failed case didn't return, so that the following cases still run.
MISSING = "0" * 32

# Fields whose values are compared, because they are the same in every run.
CONSTANT = {
    "auto_rotate_period", "key_version", "sealed",
    "Enabled", "KeyRotationEnabled", "KeyState", "RotationPeriodInDays", "Truncated",
}

# Fields and metrics that are not compared, because their presence depends on timing or on the machine.
VOLATILE = re.compile(
    r"\.(findings|clients|pending|former_leaders)\[\]|\.(last_use|old_records)"
    r"|^kes_(http_request_failure|snapshot_timestamp_seconds)"
)

# Keys of JSON objects that are generated IDs in hex, such as node IDs. They differ between runs, so all of them count
# as one field named `*`, whose values are compared like the items of a list.
GENERATED_ID = re.compile(r"[0-9a-f]{16,}")


@dataclass
class Outcome:
    """Response to a request, or output of a command."""

    ok: bool
    # HTTP status or exit code.
    status: int
    body: bytes
    # Method and path of a request, or the name of an AWS KMS operation. Empty for a command.
    route: str = ""

    def json(self) -> Json:
        """Returns the first JSON value of the body, or None if the body is not JSON."""
        text = self.body.decode(errors="replace").lstrip()
        try:
            return json.JSONDecoder().raw_decode(text)[0] if text.startswith(("{", "[")) else None
        except ValueError:
            return None

    def get(self, *path: str | int) -> Json:
        """Returns the JSON value at `path`, or MISSING."""
        value = self.json()
        try:
            for step in path:
                value = value[step]
        except (LookupError, TypeError):
            return MISSING
        return value

    def fields(self) -> set[str]:
        """Returns the JSON fields or the Prometheus metrics of the body, each with its type."""
        metrics = re.findall(r"^# TYPE (\w+ \w+)$", self.body.decode(errors="replace"), re.MULTILINE)
        return {field for field in [*metrics, *json_fields(self.json(), "")] if not VOLATILE.search(field)}


def json_fields(value: object, path: str) -> Iterator[str]:
    """Yields the path and the type of `value` and of all values in it. A field that is null may get any type later."""
    if path:
        yield path
    if isinstance(value, dict):
        for name, member in value.items():
            yield from json_fields(member, f"{path}.{'*' if GENERATED_ID.fullmatch(name) else name}")
    elif isinstance(value, list):
        for item in value:
            yield from json_fields(item, f"{path}[]")
    elif path.rpartition(".")[2] in CONSTANT:
        yield f"{path}={json.dumps(value)}"
    elif value is not None:
        yield f"{path}:{'number' if type(value) in (int, float) else type(value).__name__}"


def differences(released: Outcome, new: Outcome) -> list[str]:
    """Describes what a client of the released program would miss. Added fields and changed errors don't count."""
    if not released.ok:
        return []
    if not new.ok or new.status != released.status:
        return [f"gives {new.status} {' '.join(new.body.decode(errors='replace').split())[:200]}"]
    lost = released.fields() - new.fields()
    outermost = (field for field in lost if not any(re.match(re.escape(other) + r"[.:=\[]", field) for other in lost))
    return [f"lacks {field}" for field in sorted(outermost)]
