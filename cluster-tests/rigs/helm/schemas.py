#!/usr/bin/env python3
# mypy: ignore-errors
"""Validates manifests against the API of Kubernetes and against custom resource definitions.

schemas.py SWAGGER.json [CRD.yaml...] < MANIFESTS

Unknown and duplicate fields are errors, as with `kubectl apply --validate=strict`.
"""

import json
import sys

import jsonschema
import yaml


class Loader(yaml.CSafeLoader):
    """Rejects a duplicate key, whose first value PyYAML and Helm would drop."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict:
        keys = [key.value for key, _ in node.value]
        if duplicates := {key for key in keys if keys.count(key) > 1}:
            sys.exit(f"duplicate keys {duplicates} in a mapping with the keys {keys}")
        return super().construct_mapping(node, deep)


def strict(schema):
    """Converts an OpenAPI schema to a JSON schema that rejects unknown fields."""
    if isinstance(schema, list):
        return [strict(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    if schema.get("x-kubernetes-int-or-string") or schema.get("format") == "int-or-string":
        return {"type": ["integer", "string"]}
    result = {}
    for key, value in schema.items():
        # The keys inside these maps are field names, even if they look like schema keywords.
        if key in ("properties", "definitions"):
            result[key] = {name: strict(field) for name, field in value.items()}
        elif key not in ("default", "description", "example", "format", "enum", "required"):
            result[key] = strict(value)
        elif key in ("enum", "required"):
            result[key] = value
    is_open = schema.get("x-kubernetes-preserve-unknown-fields") or "additionalProperties" in schema
    if "properties" in result and not is_open:
        result["additionalProperties"] = False
    return result


def kinds_of_api(path):
    """Returns the Kubernetes schemas by API version and kind."""
    with open(path, encoding="utf-8") as file:
        definitions = json.load(file)["definitions"]
    quantity = definitions["io.k8s.apimachinery.pkg.api.resource.Quantity"]
    quantity["type"] = ["string", "number"]
    definitions = strict(definitions)
    kinds = {}
    with open(path, encoding="utf-8") as file:
        for name, definition in json.load(file)["definitions"].items():
            for kind in definition.get("x-kubernetes-group-version-kind", []):
                version = "/".join(filter(None, (kind["group"], kind["version"])))
                reference = {"$ref": f"#/definitions/{name}", "definitions": definitions}
                kinds[version, kind["kind"]] = reference
    return kinds


def kinds_of_crd(path):
    kinds = {}
    with open(path, encoding="utf-8") as file:
        for crd in filter(None, yaml.safe_load_all(file)):
            spec = crd["spec"]
            for version in spec["versions"]:
                schema = strict(version["schema"]["openAPIV3Schema"])
                schema["properties"]["metadata"] = {"type": "object"}
                kinds[f"{spec['group']}/{version['name']}", spec["names"]["kind"]] = schema
    return kinds


def main():
    kinds = kinds_of_api(sys.argv[1])
    for path in sys.argv[2:]:
        kinds.update(kinds_of_crd(path))
    count = 0
    errors = []
    for manifest in filter(None, yaml.load_all(sys.stdin, Loader)):
        for file, text in manifest.get("data", {}).items():
            if file.endswith(".yml"):
                yaml.load(text, Loader)
        name = f"{manifest['kind']}/{manifest['metadata']['name']}"
        schema = kinds.get((manifest["apiVersion"], manifest["kind"]))
        if schema is None:
            errors.append(f"{name}: no schema of {manifest['apiVersion']}")
            continue
        for error in jsonschema.Draft7Validator(schema).iter_errors(manifest):
            errors.append(f"{name}: {error.json_path}: {error.message[:300]}")
        count += 1
    if errors or count == 0:
        sys.exit("\n".join(errors) or "no manifests")
    print(f"{count} manifests are valid")


if __name__ == "__main__":
    main()
