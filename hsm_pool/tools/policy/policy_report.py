"""Finds the existing resources and objects that violate an Azure Policy assignment.

Everything is read with the caller's rights, and whatever cannot be read is reported as a gap.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote

from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.cloud.client import CloudClient, Document
from hsm_pool.cloud.resource_manager.policy import assignments
from hsm_pool.common.azure import action_patterns, azure_hosts
from hsm_pool.common.azure.azure_policy.model import (
    FACTS_PATH,
    AssignedRule,
    Effect,
    ObjectFacts,
    ResourceFacts,
    Target,
    Violation,
    evaluate,
)
from hsm_pool.common.azure.resource_ids import ResourceId

_API_VERSION: Final = "2023-07-01"
_DATA_PLANES: Final = {
    Target.VAULT: (azure_hosts.VAULT_DOMAIN, (Target.SECRET, Target.KEY, Target.CERTIFICATE)),
    Target.HSM: (azure_hosts.HSM_DOMAIN, (Target.HSM_KEY,)),
}


@dataclass(frozen=True, slots=True)
class Entry:
    resource_id: str
    name: str
    """For example ``vaults/shop`` or ``vaults/shop/secrets/password``."""
    violation: Violation


@dataclass(slots=True)
class Report:
    assignments: int = 0
    checked: int = 0
    """The number of resources and objects to which a rule applies."""
    entries: list[Entry] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)

    def to_json(self) -> Document:
        return {
            "assignments": self.assignments,
            "checked": self.checked,
            "violations": [
                {"name": entry.name, "resource_id": entry.resource_id, **entry.violation.to_json()}
                for entry in self.entries
            ],
            "not_checked": self.gaps,
        }


def create(
    client: CloudClient,
    group: str | None = None,
    include: Callable[[AssignedRule], bool] = lambda _: True,
    progress: Callable[[int, int], None] = lambda *_: None,
) -> Report:
    """Check the subscription, or one resource group.

    ``include`` selects the rules. ``progress`` gets the number of vaults and HSMs that are done, and their
    total.

    Raises:
        CloudError: The assignments could not be read.
    """
    scope = client.subscription + ("" if group is None else f"/resourceGroups/{quote(group, safe='')}")
    query = f"api-version=2023-04-01&{assignments.RULES_PARAMETER}=true"
    documents = client.items(f"{scope}/providers/{assignments.TYPE}?{query}")
    assigned = [assignments.scoped_rules(document) for document in documents]
    report = Report(len(assigned), gaps=_missing_permissions(client, scope))
    resources: list[tuple[Target, Document]] = []
    if assigned:
        for target in _DATA_PLANES:
            with _gap_on_error(report, target):
                listed = client.items(f"{scope}/providers/{target}?api-version={_API_VERSION}")
                resources += [(target, resource) for resource in listed]
    for done, (target, resource) in enumerate(resources):
        progress(done, len(resources))
        key = ResourceId.parse(resource["id"]).key
        rules = [rule for scoped in assigned if scoped.applies_to(key) for rule in scoped.rules]
        rules = [rule for rule in rules if rule.effect is not Effect.DISABLED and include(rule)]
        _check(report, client, target, resource, rules)
    report.entries.sort(key=lambda entry: entry.name)
    return report


def _missing_permissions(client: CloudClient, scope: str) -> list[str]:
    """Resource Manager's lists omit what the caller may not read, so their success proves nothing."""
    path = f"{scope}/providers/Microsoft.Authorization/permissions?api-version=2022-04-01"
    grants = list(client.items(path))
    return [
        f"{kind}: some may be hidden, because the caller lacks {kind}/read at {scope}"
        for kind in (assignments.TYPE, *_DATA_PLANES)
        if not any(
            action_patterns.allows(grant["actions"], grant["notActions"], f"{kind}/read") for grant in grants
        )
    ]


def _check(
    report: Report,
    client: CloudClient,
    target: Target,
    resource: Document,
    rules: Sequence[AssignedRule],
) -> None:
    """Check one vault or Managed HSM, and its objects."""

    def add(name: str, facts: ObjectFacts | ResourceFacts, now_ms: int) -> None:
        report.checked += 1
        report.entries += [Entry(resource["id"], name, found) for found in evaluate(rules, facts, now_ms)]

    name, properties = f"{target.collection}/{resource['name']}", resource["properties"]
    governed = {rule.definition.target for rule in rules}
    if target in governed:
        add(name, ResourceFacts(target, properties, _API_VERSION), now_ms=0)  # no such rule reads the time
    domain, kinds = _DATA_PLANES[target]
    host = f"{resource['name'].lower()}.{domain}"
    for kind in kinds:
        if kind in governed:
            with _gap_on_error(report, f"{name}/{kind.collection}"):
                for item in client.items(f"{FACTS_PATH}/{kind.collection}", host):
                    facts = ObjectFacts(**item["facts"] | {"target": kind})
                    add(f"{name}/{kind.collection}/{item['name']}", facts, item["now_ms"])


@contextmanager
def _gap_on_error(report: Report, subject: str) -> Iterator[None]:
    try:
        yield
    except CloudError as error:
        if error.error.get("code") != "NotActivated":  # such a pool has no objects
            report.gaps.append(f"{subject}: {' '.join(str(error).split())}")
