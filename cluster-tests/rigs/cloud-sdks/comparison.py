"""Reduces each request to a set of traits, such as `signed header host`, and compares the sets of kes and of the SDKs."""

import base64
import json
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import NamedTuple
from urllib.parse import parse_qsl
from xml.etree import ElementTree

from allowed import ALLOWED
from recorder import Recording, Request

# Headers, parameters and fields whose values are compared too.
COMPARED_VALUES = {
    *("content-type", "metadata", "metadata-flavor"),
    *("api-version", "list-type", "delimiter", "continuation-token", "pageToken", "NextToken", "uploadId"),
    *("alg", "grant_type", "client_assertion_type", "requested_token_type", "resource", "scope", "scopes"),
}


class Difference(NamedTuple):
    operation: str
    # The client that alone has sent the trait: `kes` or `SDK`.
    client: str
    trait: str

    def __str__(self) -> str:
        return f"{self.operation}: only from {self.client}: {self.trait}"

    def matches(self, pattern: "Difference") -> bool:
        return all(map(fnmatchcase, self, pattern, strict=True))


ALLOWED_PATTERNS = [Difference(operation, client, trait) for operation, client, listed in ALLOWED for trait in listed]


def named(kind: str, name: str, value: str) -> str:
    return f"{kind} {name}={value}" if name in COMPARED_VALUES else f"{kind} {name}"


def json_traits(path: str, value: object) -> Iterator[str]:
    yield f"{path}: {type(value).__name__}"
    if isinstance(value, dict):
        for name, member in value.items():
            yield from json_traits(f"{path}.{name}", member)
            if name in COMPARED_VALUES:
                yield f"{path}.{name}={member}"
    elif isinstance(value, list):
        for item in value:
            yield from json_traits(f"{path}[]", item)


def xml_traits(parent: str, element: ElementTree.Element) -> Iterator[str]:
    namespace, _, name = element.tag.rpartition("}")
    if namespace:
        yield f"XML namespace {namespace[1:]}"
    yield f"{parent}.{name}"
    for child in element:
        yield from xml_traits(f"{parent}.{name}", child)


def body_traits(request: Request) -> Iterator[str]:
    content_type = request.headers.get("content-type", "")
    if "json" in content_type and request.body:
        yield from json_traits("body", request.json())
    elif "x-www-form-urlencoded" in content_type:
        for name, value in parse_qsl(request.body.decode(), keep_blank_values=True):
            yield named("form field", name, value)
    elif request.method == "POST" and request.body.startswith(b"<"):
        yield from xml_traits("body", ElementTree.fromstring(request.body))


def header_traits(request: Request) -> Iterator[str]:
    scheme, _, proof = request.headers.get("authorization", "none").partition(" ")
    yield f"authorization {scheme}"
    signed: list[str] = []
    if signature := re.match(r"Credential=\w+/\d+/(\S+), ?SignedHeaders=([^,]+)", proof):
        yield f"signature scope {signature[1]}"
        signed = signature[2].split(";")
    elif proof.count(".") == 2:
        for name, part in zip(("JWT header", "JWT claims"), proof.split("."), strict=False):
            yield from json_traits(name, json.loads(base64.urlsafe_b64decode(part + "==")))
    for name, value in request.headers.items():
        trait = named("signed header" if name in signed else "header", name, value)
        is_needless = name.startswith("content-") and request.method in ("GET", "DELETE")
        yield f"needless {trait}" if is_needless else trait


def traits(request: Request) -> frozenset[str]:
    query = (named("query", name, value) for name, value in request.query.items())
    return frozenset([f"{request.method} {request.path}", *query, *header_traits(request), *body_traits(request)])


def not_allowed(found: list[Difference]) -> list[Difference]:
    return [difference for difference in found if not any(map(difference.matches, ALLOWED_PATTERNS))]


def differences(operation: str, from_kes: list[Request], from_sdk: list[Request]) -> Iterator[Difference]:
    """Compares each request of an operation with the most similar request of the other client."""
    if not from_kes or not from_sdk:
        yield Difference(operation, "kes" if from_kes else "SDK", "the operation")
        return

    def between(kes: frozenset[str], sdk: frozenset[str]) -> list[Difference]:
        return sorted(Difference(operation, "kes" if trait in kes else "SDK", trait) for trait in kes ^ sdk)

    def smallest(candidates: Iterator[list[Difference]]) -> list[Difference]:
        # The last criterion gives a tie the same result in every run.
        return min(candidates, key=lambda found: (len(not_allowed(found)), len(found), found))

    kes_variants, sdk_variants = set(map(traits, from_kes)), set(map(traits, from_sdk))
    for kes in kes_variants:
        yield from smallest(between(kes, sdk) for sdk in sdk_variants)
    for sdk in sdk_variants:
        yield from smallest(between(kes, sdk) for kes in kes_variants)


def problems(from_kes: Recording, from_sdks: Recording) -> list[str]:
    """Returns the differences that are not allowed, and the allowed differences that did not occur."""
    found: set[Difference] = set()
    for operation in from_kes | from_sdks:
        found.update(differences(operation, from_kes.get(operation, []), from_sdks.get(operation, [])))
    obsolete = [pattern for pattern in ALLOWED_PATTERNS if not any(difference.matches(pattern) for difference in found)]
    return [*map(str, not_allowed(sorted(found))), *(f"allowed, but no longer occurs: {pattern}" for pattern in obsolete)]
