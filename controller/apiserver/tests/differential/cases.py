"""The base objects in `objects/`, and the requests that are generated from them."""

import json
import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import yaml

from mutations import Mutator, Schema, Site, shown
from servers import RESOURCE_VERSION, UID, Peer, Request

NAMESPACE = "test"
CLUSTER_SCOPED = re.compile(
    r"Namespace|Node|PersistentVolume|APIService|(Token|(Self)?Subject\w*)Review|CertificateSigningRequest|\w+Class"
    r"|IPAddress|ServiceCIDR|Cluster\w+|CSIDriver|CSINode|VolumeAttachment|(Mutating|Validating)\w+"
    r"|CustomResourceDefinition|ResourceSlice|FlowSchema|PriorityLevelConfiguration"
)
QUERIES = [
    *("timeout=soon", "timeout=30s", "timeout=30", "fieldValidation=Strict", "fieldValidation=strict", "force=true"),
    *("fieldManager=" + "m" * 129, "fieldManager=%01", "dryRun=Some", "pretty=maybe", "unknown=1"),
]
# The part of the object that an operation writes. Most mutations go there.
FOCUS = {
    "create": r"(?!status)",
    "update": r"(?!status)",
    "status": r"status",
    "approval": r"status",
    "finalize": r"spec",
    "resize": r"spec\.((initC|c)ontainers\[\]\.)?res(ources|izePolicy)",
    "ephemeralcontainers": r"spec\.ephemeralContainers",
}


@dataclass(frozen=True)
class Base:
    """A valid object."""

    manifest: dict[str, Any]

    @property
    def kind(self) -> str:
        return self.manifest["kind"]

    @property
    def root(self) -> str:
        version = self.manifest["apiVersion"]
        return "/api/v1" if version == "v1" else f"/apis/{version}"

    @property
    def plural(self) -> str:
        name = self.kind.lower()
        return name if name == "endpoints" else re.sub("ys$", "ies", re.sub("sss$", "sses", f"{name}s"))

    @property
    def collection(self) -> str:
        namespace = self.manifest.get("metadata", {}).get("namespace", NAMESPACE)
        scope = "" if CLUSTER_SCOPED.fullmatch(self.kind) else f"/namespaces/{namespace}"
        return f"{self.root}{scope}/{self.plural}"

    @property
    def path(self) -> str:
        return f"{self.collection}/{self.manifest['metadata']['name']}"

    @property
    def is_stored(self) -> bool:
        return not self.kind.endswith("Review") and self.kind != "Binding"


@dataclass
class Template:
    """A valid request, and the places where it can be mutated."""

    method: str
    path: str
    subject: str
    body: dict[str, Any]
    schema: Schema


@dataclass(frozen=True)
class Case:
    target: str
    mutation: str
    fields: list[str]
    request: Request


def encode(value: Any) -> str:
    """The peer compares embedded documents byte by byte, so there is one encoding."""
    return json.dumps(value, separators=(",", ":"), sort_keys=True)


def load_bases() -> list[Base]:
    files = sorted((Path(__file__).parent / "objects").glob("*.yaml"))
    # The round trip through JSON separates the values that YAML aliases share.
    return [Base(json.loads(json.dumps(item))) for file in files for item in yaml.safe_load(file.read_text())]


def fixtures(bases: list[Base]) -> list[Request]:
    requests = []
    for base in (base for base in bases if base.is_stored):
        requests.append(Request("POST", base.collection, encode(base.manifest)))
        if "status" in base.manifest:
            status = encode({"status": base.manifest["status"]})
            requests.append(Request("PATCH", f"{base.path}/status", status, "application/merge-patch+json"))
    return requests


def renamed(base: Base) -> dict[str, Any]:
    """The base object with a name, addresses and ports that are not taken."""
    text = json.dumps(base.manifest).replace("10.96.1.", "10.96.2.").replace(": 3100", ": 3200")
    manifest = json.loads(text.replace("stored.example.", "fresh.example.").replace('"10.97.0.1"', '"10.97.0.2"'))
    if base.is_stored and manifest["metadata"]["name"] == base.manifest["metadata"]["name"]:
        manifest["metadata"]["name"] += "-2"
    manifest["apiVersion"] = base.manifest["apiVersion"]
    return manifest


def merge_patch(old: Any, new: Any) -> Any:
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    removed = {key: None for key in old if key not in new}
    return removed | {key: merge_patch(old.get(key), value) for key, value in new.items() if old.get(key) != value}


class Generator:
    def __init__(self, peer: Peer, bases: list[Base]) -> None:
        self.peer = peer
        self.kinds: dict[tuple[str, str], Schema] = {}
        self.mutator = Mutator(self.load_schemas(bases))
        self.targets: dict[str, list[Template]] = {}
        for base in bases:
            for operation, template in self.templates(base):
                templates = self.targets.setdefault(f"{base.manifest['apiVersion']} {base.kind} {operation}", [])
                # Not every object allows every operation: a bound pod cannot be bound again.
                if not templates or self.is_accepted(template):
                    templates.append(template)
                    self.mutator.learn(template.body, template.schema)

    def is_accepted(self, template: Template) -> bool:
        request = Request(
            template.method, f"{template.path}?dryRun=All", encode(template.body), subject=template.subject
        )
        return template.method == "DELETE" or self.peer.send(request).code in (200, 201)

    def get(self, path: str, subject: str = "") -> Any:
        return self.peer.send(Request("GET", path, subject=subject)).json()

    def load_schemas(self, bases: list[Base]) -> dict[str, Schema]:
        schemas: dict[str, Schema] = {}
        for definition in (base.manifest["spec"] for base in bases if base.kind == "CustomResourceDefinition"):
            for version in definition["versions"]:
                schema = json.loads(json.dumps(version["schema"]["openAPIV3Schema"]))
                metadata = {"$ref": "/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"}
                common = {"apiVersion": {"type": "string"}, "kind": {"type": "string"}, "metadata": metadata}
                schema["properties"] = schema.get("properties", {}) | common
                self.kinds[f"{definition['group']}/{version['name']}", definition["names"]["kind"]] = schema
        roots = {base.root for base in bases if "example.com" not in base.root}
        for root in sorted(roots | {"/apis/admissionregistration.k8s.io/v1beta1"}):
            schemas |= self.get(f"/openapi/v3{root}")["components"]["schemas"]
        for schema in schemas.values():
            for kind in schema.get("x-kubernetes-group-version-kind", []):
                version = f"{kind['group']}/{kind['version'].removesuffix('beta1')}".lstrip("/")
                self.kinds.setdefault((version, kind["kind"]), schema)
        return schemas

    def template(self, method: str, path: str, subject: str, body: dict[str, Any]) -> Template:
        return Template(method, path, subject, body, self.kinds[body["apiVersion"], body["kind"]])

    def templates(self, base: Base) -> Iterator[tuple[str, Template]]:
        yield "create", self.template("POST", base.collection, "", renamed(base))
        if not base.is_stored:
            return
        stored = self.get(base.path, base.path)
        for key in ("managedFields", "creationTimestamp"):
            stored["metadata"].pop(key, None)
        stored["metadata"]["resourceVersion"] = RESOURCE_VERSION
        yield "update", self.template("PUT", base.path, base.path, stored)
        options = {"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": UID}}
        yield "delete", self.template("DELETE", base.path, base.path, options | {"propagationPolicy": "Background"})
        named = {"metadata": {"name": stored["metadata"]["name"], "namespace": NAMESPACE}}
        bodies = {
            "scale": {"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 2}},
            "binding": {"apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": "node"}},
            "eviction": {"apiVersion": "policy/v1", "kind": "Eviction", "deleteOptions": {"gracePeriodSeconds": 5}},
            "token": {
                "apiVersion": "authentication.k8s.io/v1",
                "kind": "TokenRequest",
                "spec": {"audiences": ["a"], "expirationSeconds": 3600},
            },
        }
        for resource in sorted(resource["name"] for resource in self.get(base.root)["resources"]):
            plural, _, name = resource.partition("/")
            path = f"{base.path}/{name}"
            if plural == base.plural and name in bodies:
                yield name, self.template("PUT" if name == "scale" else "POST", path, base.path, bodies[name] | named)
            elif plural == base.plural and name in FOCUS:
                body = json.loads(json.dumps(stored))
                if name == "ephemeralcontainers":
                    body["spec"]["ephemeralContainers"] = [{"name": "debug", "image": "debug:1"}]
                yield name, self.template("PUT", path, base.path, body)

    def sites(self, target: str, template: Template, body: Any) -> list[list[Site]]:
        """The sites in four groups: values in focus, absent fields in focus, metadata, and all."""
        focus = re.compile(FOCUS.get(target.split()[-1], ""))
        every = list(self.mutator.sites(body, template.schema))
        common = [site for site in every if site.path[0] in ("metadata", "apiVersion", "kind")]
        own = [s for s in every if s.path[0] not in ("metadata", "apiVersion", "kind") and focus.match(shown(s.path))]
        return [[s for s in own if s.is_present], [s for s in own if not s.is_present], common, every]

    def cases(self, seed: str, total: int, only: str) -> Iterator[Case]:
        """About `total` distinct requests. A target's share grows with the number of its fields."""
        sites = {name: [self.sites(name, t, t.body) for t in templates] for name, templates in self.targets.items()}
        sizes = {name: len({s.field for groups in sites[name] for s in groups[0] + groups[1]}) for name in sites}
        weights = {name: 1 if name.endswith("delete") else (size + 5) ** 0.7 for name, size in sizes.items()}
        for target in (target for target in self.targets if re.search(only, target)):
            random, seen = Random(f"{seed} {target}"), set()
            count = math.ceil(total * weights[target] / sum(weights.values()))
            shares = [len(groups[0]) + 5 for groups in sites[target]]
            while len(seen) < count:
                [index] = random.choices(range(len(shares)), shares)
                case = self.case(random, target, self.targets[target][index], sites[target][index])
                if case.request not in seen:
                    seen.add(case.request)
                    yield case

    def case(self, random: Random, target: str, template: Template, groups: list[list[Site]]) -> Case:
        body, names, fields = json.loads(json.dumps(template.body)), [], []
        for step in range(random.choices([1, 2], [85, 15])[0]):
            groups = self.sites(target, template, body) if step else groups
            [group] = random.choices(groups, [w * bool(g) for w, g in zip((60, 28, 9, 3), groups, strict=True)])
            site = random.choice(group)
            names.append(f"{self.mutator.mutate(random, body, site)} {shown(site.path)}")
            fields.append(site.field)
        method, media_type, query = template.method, "application/json", "dryRun=All"
        if random.random() < 0.01:
            names.append(f"query {(extra := random.choice(QUERIES))[:24]}")
            query += f"&{extra}"
        if method == "DELETE":
            # Options in the body replace those in the query.
            body["dryRun"] = ["All"]
        elif method == "PUT" and not target.endswith("finalize") and random.random() < 0.2:
            method, media_type, body = "PATCH", "application/merge-patch+json", merge_patch(template.body, body)
        request = Request(method, f"{template.path}?{query}", encode(body), media_type, template.subject)
        return Case(target, " + ".join(names), fields, request)
