"""Random changes to an object, guided by its OpenAPI schema."""

import copy
import re
from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Any

Schema = dict[str, Any]
Path = tuple[str | int, ...]

STRINGS = [
    *("", "a", "other", "other", "Upper", "bad value!", "under_score", "-dash", "dash-", "a.b", "1", "0abc", "*"),
    *("example.com/name", "a/b/c", "/absolute", "../up", "..", ".", " padded ", "line\nbreak", "é", "50%", "a:b"),
    *("kubernetes.io/x", "10.1.2.3", "fd00::1", "10.1.0.0/16", "*.example.com", "a" * 63, "a" * 64, "a" * 254),
]
ADDRESSES = [
    *("0.0.0.0", "127.0.0.1", "169.254.0.1", "224.0.0.1", "010.1.2.3", "::ffff:10.1.2.3", "FD00::1", "fd00::2", "None"),
    *("10.96.7.7", "10.1.2.3/16", "10.1.2.0/33", "fd00::/64", "0.0.0.0/0", "10.0.0.0/8"),
]
KEYS = [
    *("", "other", "Upper", "bad key!", "example.com/name", "a/b/c", "kubernetes.io/x", "..", "a" * 64, "a" * 254),
]
RESOURCES = [
    *("cpu", "memory", "storage", "ephemeral-storage", "pods", "hugepages-2Mi", "hugepages-x", "requests.cpu"),
    *("example.com/gpu", "requests.example.com/gpu", "count/pods", "services"),
]
INTEGERS = [-1, -1, 0, 0, 1, 2, 7, 100, 101, 256, 512, 600, 1001, 3601, 65535, 65536, 100001, 2**31 - 1, -(2**31)]
SCALARS: dict[str, list[Any]] = {
    "Quantity": ["0", "-1", "1", "2", "1m", "1500m", "0.0001", "3Mi", "4Mi", "1Gi", "100Gi", "1e3", 5, "many"],
    "IntOrString": [-1, 0, 1, 80, 65536, "", "0%", "50%", "100%", "101%", "-5%", "http", "80", "Bad Name"],
    "Time": ["2020-01-01T00:00:00Z", "2031-05-06T07:08:09+02:00", "2024-01-01T00:00:00.5Z", "yesterday"],
    "MicroTime": ["2020-01-01T00:00:00.000000Z", "2031-05-06T07:08:09.123456Z", "2020-01-01T00:00:00Z"],
    "byte": ["", "YQ==", "e30=", "YWJjZGVm", "not base64"],
    "boolean": [True, False],
    "number": [-1, 0, 0.5, 10, 1e9],
    "int32": [*INTEGERS, 2**31],
    "integer": [*INTEGERS, 2**31, 2**32 + 1, 2**63 - 1],
    "any": [{}, {"a": 1}, [], "text", 1, True],
}
WRONG_TYPES = ["text", 7, 1.5, True, [], ["a"], {}, {"a": "b"}]


@dataclass(frozen=True)
class Site:
    """A place in an object: a value that is there, or a field that could be."""

    path: Path
    schema: Schema
    # `Type.field`, for the coverage figure and for finding values that are valid here.
    field: str
    is_present: bool


def shown(path: Path) -> str:
    return "".join("[]" if isinstance(step, int) else f".{step}" for step in path).lstrip(".")


class Mutator:
    def __init__(self, schemas: dict[str, Schema]) -> None:
        self.schemas = schemas
        for name, schema in schemas.items():
            schema["name"] = name
        # Values from the base objects, by field.
        self.examples: dict[str, list[Any]] = {}

    def resolve(self, schema: Schema) -> Schema:
        reference = schema.get("$ref") or schema.get("allOf", [{}])[0].get("$ref")
        if not reference:
            return schema
        # The documents give no structure for these unions.
        return self.schemas[re.sub(r"(JSONSchemaProps)Or\w+$", r"\1", reference.rsplit("/", 1)[1])]

    def sites(self, value: Any, schema: Schema, path: Path = (), field: str = "") -> Iterator[Site]:
        schema = self.resolve(schema)
        if path:
            yield Site(path, schema, field, True)
        if isinstance(value, list) and "items" in schema:
            for index, item in enumerate(value):
                yield from self.sites(item, schema["items"], (*path, index), f"{field}[]")
        elif isinstance(value, dict) and "properties" in schema:
            for key, inner in schema["properties"].items():
                name = f"{schema.get('name', field)}.{key}"
                if value.get(key) is not None:
                    yield from self.sites(value[key], inner, (*path, key), name)
                else:
                    yield Site((*path, key), self.resolve(inner), name, False)
        elif isinstance(value, dict) and isinstance(schema.get("additionalProperties"), dict):
            for key, item in value.items():
                yield from self.sites(item, schema["additionalProperties"], (*path, key), f"{field}[]")

    def learn(self, value: Any, schema: Schema) -> None:
        for site in self.sites(value, schema):
            if site.is_present and (found := at(value, site.path)) not in self.examples.setdefault(site.field, []):
                self.examples[site.field].append(found)

    def generate(self, random: Random, schema: Schema, field: str, depth: int = 0) -> Any:
        """A value of the right JSON type. Nested values are more often valid, so that one fault is seen at a time."""
        schema = self.resolve(schema)
        if self.examples.get(field) and random.random() < (0.8 if depth else 0.25):
            return copy.deepcopy(random.choice(self.examples[field]))
        if schema.get("enum") and random.random() < 0.6:
            return random.choice(schema["enum"])
        if "properties" in schema:
            required, chance = schema.get("required", []), min(0.5, 2 / len(schema["properties"])) * (depth < 3)
            return {
                key: self.generate(random, inner, f"{schema.get('name', field)}.{key}", depth + 1)
                for key, inner in schema["properties"].items()
                if random.random() < (0.9 if key in required else chance)
            }
        if "items" in schema:
            count = random.choice([0, 1, 1, 1, 2])
            return [self.generate(random, schema["items"], f"{field}[]", depth + 1) for _ in range(count)]
        if isinstance(inner := schema.get("additionalProperties"), dict):
            return {self.key(random, inner): self.generate(random, inner, f"{field}[]", depth + 1)}
        for form in (schema.get("name", "").rsplit(".", 1)[-1], schema.get("format"), schema.get("type")):
            if form in SCALARS:
                return random.choice(SCALARS[form])
        if schema.get("type") != "string":
            return copy.deepcopy(random.choice(SCALARS["any"]))
        is_address = re.search(r"(?i)(ips?|cidrs?|address(es)?|except|ranges|nameservers)(\[\])?$", field)
        return random.choice(ADDRESSES if is_address and random.random() < 0.6 else STRINGS)

    def key(self, random: Random, values: Schema) -> str:
        is_resource = self.resolve(values).get("name", "").endswith("Quantity")
        return random.choice(RESOURCES if is_resource and random.random() < 0.7 else KEYS)

    def mutate(self, random: Random, root: Any, site: Site) -> str:
        """Changes `root` at `site` and returns the name of the mutation."""
        parent, last, roll = at(root, site.path[:-1]), site.path[-1], random.random()
        if roll < 0.02:
            parent[last] = copy.deepcopy(random.choice(WRONG_TYPES))
            return "wrong type"
        if not site.is_present:
            parent[last] = self.generate(random, site.schema, site.field)
            return "add"
        value = parent[last]
        if roll < 0.04:
            parent[last] = None
            return "null"
        if roll < (0.3 if isinstance(value, dict | list) else 0.16):
            del parent[last]
            return "drop"
        if isinstance(value, dict | list) and roll < 0.4:
            value.clear()
            return "empty"
        if isinstance(value, list) and value and "items" in site.schema and roll < 0.8:
            if roll < 0.6:
                value += [copy.deepcopy(random.choice(value))] * (1 if roll < 0.57 else 33)
                return "duplicate"
            value.append(self.generate(random, site.schema["items"], f"{site.field}[]", 1))
            return "append"
        if isinstance(value, dict) and isinstance(inner := site.schema.get("additionalProperties"), dict):
            value[self.key(random, inner)] = self.generate(random, inner, f"{site.field}[]", 1)
            return "add key"
        if type(value) is int and roll < 0.3:
            parent[last] += random.choice([-1, 1])
            return "step"
        parent[last] = self.generate(random, site.schema, site.field)
        return "replace"


def at(value: Any, path: Path) -> Any:
    for step in path:
        value = value[step]
    return value
