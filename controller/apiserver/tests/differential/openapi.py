"""Compares the OpenAPI schemas that Skiff and kube-apiserver publish for CRDs. Started as `openapi.py PORT TOKEN`.

SKIFF_KUBERNETES   the directory with kube-apiserver and etcd
SKIFF_MANIFESTS    the public manifests, whose CRDs are compared
"""

import itertools
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import yaml

from servers import KubeApiserver, Server, Skiff

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
OPEN = "x-kubernetes-preserve-unknown-fields"
EMBEDDED = "x-kubernetes-embedded-resource"
INT_OR_STRING = "x-kubernetes-int-or-string"
PUBLISH_SECONDS = 300
SHOWN = 40


def public_definitions(folder: Path) -> Iterator[Any]:
    for path in sorted(path for path in folder.rglob("*") if path.suffix in (".yaml", ".yml", ".json")):
        text = path.read_text()
        if "CustomResourceDefinition" not in text:
            continue

        for document in yaml.load_all(text, Loader):
            for item in document.get("items") or [document] if isinstance(document, dict) else []:
                is_definition = item.get("kind") == "CustomResourceDefinition" and item["apiVersion"].endswith("/v1")
                # The others are patches.
                if is_definition and {"group", "names", "versions"} <= item.get("spec", {}).keys():
                    yield item


class Loader(yaml.CSafeLoader):
    """Reads dates and `=` as strings, as Kubernetes does."""


for tag in ("timestamp", "value"):
    Loader.add_constructor(f"tag:yaml.org,2002:{tag}", Loader.construct_yaml_str)


def generated_definitions() -> Iterator[Any]:
    """Each shape with each combination of the keywords that v2 cannot express, in each place."""
    text = {"type": "string"}
    maybe = text | {"nullable": True}
    record = {"type": "object", "required": ["a", "b"], "properties": {"a": maybe, "b": text | {"default": "b"}}}
    shapes: list[dict[str, Any]] = [
        text | {"enum": ["a"], "title": "t", "example": "a", "externalDocs": {"url": "https://example.com"}},
        {"type": "integer", "format": "int32", "minimum": 0, "exclusiveMinimum": False, "not": {"enum": [3]}},
        {"type": "array", "items": record},
        {"type": "array", "items": text, "x-kubernetes-list-type": "set", "uniqueItems": False},
        {"type": "object", "required": ["a"], "additionalProperties": maybe},
        {"type": "object", "additionalProperties": True},
        {"type": "object", "properties": {}, "required": [], "description": "", "nullable": False, EMBEDDED: False},
        record | {"oneOf": [{"required": ["a"]}], "x-kubernetes-validations": [{"rule": "true"}]},
        record | {EMBEDDED: True},
        {"type": "object", EMBEDDED: True, OPEN: True, "required": ["apiVersion", "kind"]},
        {INT_OR_STRING: True},
        {INT_OR_STRING: True, "anyOf": [{"type": "integer"}, text]},
        {INT_OR_STRING: True, "anyOf": [{"minimum": 1}]},
        {OPEN: True},
    ]
    marks: list[dict[str, Any]] = [{}, {OPEN: True}, {"nullable": True}, {OPEN: True, "nullable": True}]

    for number, (shape, mark) in enumerate(itertools.product(shapes, marks)):
        field = shape | mark
        if INT_OR_STRING in field and OPEN in field:
            continue

        places = {
            "field": field,
            "list": {"type": "array", "items": field},
            "map": {"type": "object", "additionalProperties": field},
        }
        yield definition_of(f"Shape{number}", {"type": "object", "required": ["field"], "properties": places})

    yield definition_of("Open", {"type": "object", OPEN: True, "properties": {"spec": record}})
    yield definition_of("Bare", {"type": "object"})

    named = definition_of("Named", {"type": "object", "properties": {"spec": record}})
    named["spec"]["names"]["listKind"] = "NamedCollection"
    named["spec"]["versions"][0]["selectableFields"] = [{"jsonPath": ".spec.b"}]
    yield named


def definition_of(kind: str, schema: Any) -> Any:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    names = {"kind": kind, "plural": f"{kind.lower()}s"}
    return {"spec": {"group": "generated.example.com", "scope": "Namespaced", "names": names, "versions": [version]}}


def distinct(definitions: Iterator[Any]) -> Iterator[Any]:
    """Each different CRD once. Another release of a CRD gets a group of its own."""
    seen = set()
    releases: Counter[tuple[str, str]] = Counter()

    for definition in definitions:
        spec = {key: value for key, value in definition["spec"].items() if key != "conversion"}
        # Some files have only one version of a CRD, which need not be served or stored.
        spec["versions"] = [one | {"served": True, "storage": n == 0} for n, one in enumerate(spec["versions"])]
        if (text := json.dumps(spec, sort_keys=True)) in seen:
            continue
        seen.add(text)

        name = (spec["group"], spec["names"]["plural"])
        if releases[name]:
            spec["group"] = f"release{releases[name]}.{spec['group']}"
        releases[name] += 1

        annotations = {"api-approved.kubernetes.io": "unapproved"}
        metadata = {"name": f"{spec['names']['plural']}.{spec['group']}", "annotations": annotations}
        yield {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"} | {
            "metadata": metadata,
            "spec": spec,
        }


def schema_names(definition: Any) -> Iterator[tuple[str, str]]:
    """The schemas of a CRD's kinds and lists, each after the path of the v3 document that has it."""
    spec = definition["spec"]
    kind = spec["names"]["kind"]
    prefix = ".".join(reversed(spec["group"].split(".")))

    for version in (version["name"] for version in spec["versions"]):
        for name in (kind, spec["names"].get("listKind") or f"{kind}List"):
            yield f"/openapi/v3/apis/{spec['group']}/{version}", f"{prefix}.{version}.{name}"


def published(server: Server, path: str, names: list[str]) -> dict[str, Any]:
    """The schemas of a document, once it has all that are named."""
    deadline = time.monotonic() + PUBLISH_SECONDS
    while True:
        document = server.exchange("GET", path).json()
        schemas: dict[str, Any] = document.get("definitions") or document.get("components", {}).get("schemas", {})
        missing = set(names) - schemas.keys()
        if not missing:
            return schemas

        if time.monotonic() > deadline:
            raise RuntimeError(f"{path} of {type(server).__name__} lacks {sorted(missing)[:5]}")
        time.sleep(1)


def comparable(schema: Any, is_list: bool) -> Any:
    """A schema without the text that each server words itself, and with references in one form."""
    if not isinstance(schema, dict):
        return schema
    if reference := schema.get("$ref") or schema.get("allOf", [{}])[0].get("$ref"):
        return {"$ref": reference}

    result = {key: value for key, value in schema.items() if not (is_list and key == "description")}
    for key in schema.keys() & {"items", "additionalProperties"}:
        result[key] = comparable(schema[key], is_list)
    if "properties" in schema:
        is_object = EMBEDDED in schema or "x-kubernetes-group-version-kind" in schema
        result["properties"] = {
            name: comparable(inner, is_list or (is_object and name in ("apiVersion", "kind")))
            for name, inner in schema["properties"].items()
        }

    # Deliberate: the peer's v2 gives a nullable embedded resource only the fields of every object, so that kubectl
    # rejects all others.
    if EMBEDDED in schema and "type" not in schema and OPEN not in schema:
        return {EMBEDDED: True}
    return result


def differences(ours: Any, theirs: Any, path: str) -> Iterator[str]:
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key in sorted(ours.keys() | theirs.keys()):
            yield from differences(ours.get(key), theirs.get(key), f"{path}/{key}")
    elif ours != theirs:
        yield f"{path}: Skiff {json.dumps(ours)[:150]}, peer {json.dumps(theirs)[:150]}"


def main() -> int:
    public = list(distinct(public_definitions(Path(os.environ["SKIFF_MANIFESTS"]))))
    generated = list(distinct(generated_definitions()))
    documents: dict[str, list[str]] = {"/openapi/v2": []}
    found = []
    rejected = []

    with ExitStack() as stack:
        servers = [Skiff(int(sys.argv[1]), sys.argv[2]), KubeApiserver(Path(os.environ["SKIFF_KUBERNETES"]), stack)]

        for definition in public + generated:
            ours, theirs = (server.exchange("POST", DEFINITIONS, json.dumps(definition)) for server in servers)
            if ours.code != theirs.code:
                message = (ours if theirs.code == 201 else theirs).json().get("message", "")[:300]
                found.append(f"{definition['metadata']['name']}: Skiff {ours.code}, peer {theirs.code}: {message}")
            elif ours.code != 201:
                rejected.append(f"both reject {theirs.json().get('message', '')[:200]}")
            else:
                for path, name in schema_names(definition):
                    documents.setdefault(path, []).append(name)
                    documents["/openapi/v2"].append(name)

        for path, names in documents.items():
            schemas = [published(server, path, names) for server in servers]
            for name in names:
                is_list = "items" in schemas[1][name].get("required", [])
                found += differences(*(comparable(one[name], is_list) for one in schemas), f"{path} {name}")

    print(*rejected, *found[:SHOWN], sep="\n")
    print(f"{len(public)} public and {len(generated)} generated CRDs, of which both servers rejected {len(rejected)}")
    print(f"{len(documents['/openapi/v2'])} schemas in v2 and in {len(documents) - 1} v3 documents")
    print(f"{len(found)} differences")
    return 0 if public and not found else 1


if __name__ == "__main__":
    sys.exit(main())
