"""Compares Skiff's responses with kube-apiserver's. Started by `../differential.rs` as `compare.py PORT TOKEN`.

SKIFF_KUBERNETES           the directory with kube-apiserver and etcd
SKIFF_DIFFERENTIAL_COUNT   the number of requests over all targets (100000)
SKIFF_DIFFERENTIAL_SEED    any text (1)
SKIFF_DIFFERENTIAL_ONLY    a regular expression that selects targets, such as `apps/v1 Deployment status`
SKIFF_DIFFERENTIAL_CACHE   a file that keeps the peer's responses between runs
SKIFF_DIFFERENTIAL_REPORT  a file for every disagreement, as JSON lines
"""

import json
import os
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cases import Case, Generator, fixtures, load_bases
from servers import Peer, Response, Skiff

TARGET_PERCENT = 99.5
GROUPS_SHOWN = 60
# A request with several differences counts under the last of their causes. The first two are left out of the target.
CAUSES = ["panic", "version", "peer", "deliberate", "unexplained"]
# Values that each server chooses for itself: by clock, at random or from its own credentials.
VOLATILE = re.compile(
    r"\.metadata\.(uid|resourceVersion|creationTimestamp|deletionTimestamp|managedFields)$|(controller-uid|job-name)$"
    r"|\.(last\w*Time|timeAdded|expirationTimestamp|token|clusterIP|clusterIPs\[\]|nodePort|healthCheckNodePort)$"
    r"|^\.details\.uid$"
)


def causes(response: Response) -> dict[str, str]:
    """The failing field paths, each with its message."""
    details = response.json().get("details") or {}
    return {cause.get("field", ""): cause.get("message", "") for cause in details.get("causes", [])}


def differences(ours: Any, theirs: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    if ours == theirs or VOLATILE.search(path):
        return
    if isinstance(ours, dict) and isinstance(theirs, dict):
        is_generated = path == ".metadata" and "generateName" in ours
        for key in sorted(ours.keys() | theirs.keys()):
            if not (is_generated and key == "name"):
                yield from differences(ours.get(key), theirs.get(key), f"{path}.{key}")
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for pair in zip(ours, theirs, strict=True):
            yield from differences(*pair, f"{path}[]")
    elif "kube-api-access-" not in str(ours):
        yield path, ours, theirs


def compare(ours: Response, theirs: Response) -> tuple[str, dict[str, str]]:
    """The class of the disagreement (`response`, `object` or none), and what differs, with details."""
    if ours.code == theirs.code and ours.code in (200, 201):
        found = differences(ours.json(), theirs.json())
        items = {f"object {path}": f"Skiff {json.dumps(a)[:150]}, peer {json.dumps(b)[:150]}" for path, a, b in found}
        return "object" if items else "", items
    a, b = (causes(response) if response.code >= 400 else {} for response in (ours, theirs))
    items = {f"skiff {path}": a[path] for path in sorted(a.keys() - b.keys())}
    items |= {f"peer {path}": b[path] for path in sorted(b.keys() - a.keys())}
    if ours.code != theirs.code and not (items and {ours.code, theirs.code} <= {200, 201, 422}):
        messages = ("" if r.code in (200, 201) else r.json().get("message", r.text) for r in (ours, theirs))
        items = {f"code {ours.code} {theirs.code}": " | ".join(message[:250] for message in messages)}
    return "response" if items else "", items


@dataclass
class Report:
    known: list[dict[str, str]]
    counts: Counter[tuple[str, str]] = field(default_factory=Counter)
    codes: Counter[int] = field(default_factory=Counter)
    reasons: Counter[str] = field(default_factory=Counter)
    groups: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    examples: dict[tuple[str, str, str], str] = field(default_factory=dict)
    fields: set[str] = field(default_factory=set)
    targets: set[str] = field(default_factory=set)

    def explanation(self, case: Case, item: str, detail: str) -> dict[str, str] | None:
        values = {"target": case.target, "mutation": case.mutation, "difference": f"{item}: {detail}"}
        for rule in self.known:
            if all(re.search(rule.get(key, ""), value) for key, value in values.items()):
                return rule
        return None

    def add(self, case: Case, ours: Response, theirs: Response) -> dict[str, str]:
        """Counts one request and returns its unexplained differences."""
        self.codes[theirs.code] += 1
        self.fields.update(name for name in case.fields if not name.endswith("[]"))
        self.targets.add(case.target)
        level, items = compare(ours, theirs)
        rules = {item: self.explanation(case, item, detail) for item, detail in items.items()}
        unexplained = {item: detail for item, detail in items.items() if not rules[item]}
        if level:
            found = [rule["cause"] if rule else "unexplained" for rule in rules.values()]
            self.counts[level, max(found, key=CAUSES.index)] += 1
        self.reasons.update({f"{rule['cause']}: {rule['reason']}" for rule in rules.values() if rule})
        for item, detail in list(unexplained.items())[:1]:
            group = (case.target, re.sub(r"\[.*?\]", "[]", item), case.mutation.split()[0])
            self.groups[group] += 1
            self.examples.setdefault(group, f"{case.mutation}: {detail[:300]}")
        return unexplained

    def print(self) -> float:
        """Prints the report and returns the percentage that the target applies to."""
        for group, count in self.groups.most_common(GROUPS_SHOWN):
            print(f"{count:5} {' | '.join(group)}\n        {self.examples[group]}")
        for reason, count in self.reasons.most_common():
            print(f"{count:5} {reason}")
        total, accepted = self.codes.total(), self.codes[200] + self.codes[201]
        responses, objects = (
            {cause: self.counts[level, cause] for cause in CAUSES} for level in ("response", "object")
        )
        agreeing = total - sum(responses.values())
        percent = 100 * agreeing / (total - responses["panic"] - responses["version"])
        print(f"{total} requests to {len(self.targets)} targets mutated {len(self.fields)} schema fields")
        print(f"the peer's status codes: {dict(sorted(self.codes.items()))}")
        print(f"disagreements on status code and field paths, by cause: {responses}")
        print(f"  {100 * agreeing / total:.3f} % agree, {percent:.3f} % without panics and version differences")
        print(f"{sum(objects.values())} of {accepted} returned objects differ, by cause: {objects}")
        return percent


def main() -> int:
    def setting(name: str, default: str = "") -> str:
        return os.environ.get(f"SKIFF_DIFFERENTIAL_{name}", default)

    bases = load_bases()
    report = Report(tomllib.loads((Path(__file__).parent / "known.toml").read_text())["known"])
    with ExitStack() as stack:
        log = stack.enter_context(open(setting("REPORT", os.devnull), "w"))
        peer = Peer(Path(os.environ["SKIFF_KUBERNETES"]), setting("CACHE"), fixtures(bases), stack)
        generator = Generator(peer, bases)
        skiff = Skiff(int(sys.argv[1]), sys.argv[2])
        skiff.store(fixtures(bases))
        for case in generator.cases(setting("SEED", "1"), int(setting("COUNT", "100000")), setting("ONLY")):
            if items := report.add(case, skiff.send(case.request), peer.send(case.request)):
                entry = {"target": case.target, "mutation": case.mutation, "differences": items}
                print(json.dumps(entry | vars(case.request)), file=log)
    print(f"peer: {peer.version}, seed: {setting('SEED', '1')}")
    return 0 if report.print() >= TARGET_PERCENT else 1


if __name__ == "__main__":
    sys.exit(main())
