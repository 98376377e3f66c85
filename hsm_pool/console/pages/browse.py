"""The lists and detail pages of keys, secrets and certificates."""

from __future__ import annotations

import base64
import functools
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from starlette.responses import RedirectResponse, Response

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.common.azure.secret_properties import PROPERTIES
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.console import addresses, faults, objects
from hsm_pool.console.clients import APPLICATION
from hsm_pool.console.forms import Action
from hsm_pool.console.objects import CERTIFICATE, KEY, KINDS, SECRET, Kind
from hsm_pool.console.problems import EXPECTED
from hsm_pool.console.visit import Page, Visit, url
from hsm_pool.errors import KeyNotFound, PermissionDenied
from hsm_pool.partition.pki import certificate_reading
from mhsm.keys.v1 import keys_pb2


def select_vault(visit: Visit, kind: Kind) -> str:
    """Return the URL's vault, or "" for the Managed HSM, and set the visit's vault, menu and breadcrumbs."""
    vault = visit.vault = visit.name("vault", required=kind is not KEY)
    if name := visit.name("name", required=False):
        visit.object_scope = kind.path(vault, name)
    visit.section = "vaults" if vault else "keys"
    visit.trail = [("Vaults", "/vaults")] if vault else []
    return vault


def vault_option(vault: str) -> list[str]:
    return ["--vault", vault] if vault else []


def _list(kind: Kind, visit: Visit) -> Response:
    vault = select_vault(visit, kind)
    visit.title, visit.tab = vault or "Keys", kind.plural
    search, deleted = visit.parameter("search").strip(), bool(visit.parameter("deleted"))
    pool = visit.pool(APPLICATION)
    items, token = objects.find(
        pool, kind, vault, search, visit.parameter("page"), _now(pool), deleted=deleted
    )
    words = ["mhsm", kind.noun, "list-deleted" if deleted else "list", *vault_option(vault)]
    return visit.render(
        "objects.html",
        faults=faults.active_in(visit.clients, vault),
        urls=addresses.urls(pool.connection, vault),
        kind=kind,
        items=items,
        next_page=token,
        search=search,
        deleted=deleted,
        words=words,
    )


def _show(kind: Kind, visit: Visit, status: int = 200, **revealed: Any) -> Response:
    vault, name = select_vault(visit, kind), visit.name("name")
    visit.title = name
    visit.trail.append((vault or "Keys", kind.path(vault)))
    pool = visit.pool(APPLICATION)
    found, now = objects.versions_of(pool, kind, vault, name), _now(pool)
    versions = [objects.item_of(kind, entry, now) for entry in found]
    position = objects.position_of(versions, visit.name("version", required=False))
    selected = found[position]
    facts: dict[str, str] = {}
    if kind is KEY:
        facts = _key_facts(pool, selected, kind.resource(vault, name))
    elif kind is CERTIFICATE:
        facts = _certificate_facts(pool, selected)
    else:
        facts = {declared.label.capitalize(): declared.read(selected) or "None" for declared in PROPERTIES}
        del facts[kind.detail_title]  # the page shows it for every kind
    return visit.render(
        "object.html",
        status,
        kind=kind,
        item=versions[position],
        versions=versions,
        facts=facts,
        identifiers=addresses.identifiers(pool.connection, kind, vault, versions[position]),
        is_downloadable=bool(
            selected.public_key_der if kind is KEY else kind is CERTIFICATE and selected.thumbprint
        ),
        managed=selected.managed if kind is SECRET else kind is KEY and _has_certificate(pool, vault, name),
        faults=faults.active_in(visit.clients, vault),
        **{"value": None, "problem": None, **revealed},
    )


def _has_certificate(pool: Pool, vault: str, name: str) -> bool:
    """Return whether a key belongs to a certificate. Unlike a secret, it has no field that says so."""
    with suppress(KeyNotFound, PermissionDenied):
        return bool(vault) and any(
            True for _ in pool.list_certificate_versions(CERTIFICATE.resource(vault, name))
        )
    return False


def reveal(visit: Visit) -> Response:
    """Show the page of a secret version with its value revealed. No other page reads secret values."""
    vault = select_vault(visit, SECRET)
    if visit.request.method != "POST":  # the address was reopened, which must not reveal the value
        page = SECRET.path(vault, visit.name("name"))
        return RedirectResponse(url(page, version=visit.name("version", required=False)), 303)
    name = SECRET.resource(vault, visit.name("name"), visit.name("version"))
    try:
        value = visit.pool(APPLICATION).get_secret(name).value
    except EXPECTED as error:
        problem = visit.problem(error)
        return _show(SECRET, visit, problem.status, problem=problem)
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "\0"
    # HTML cannot carry these characters unchanged.
    binary = "\0" in text
    shown = base64.b64encode(value).decode() if binary else text
    return _show(SECRET, visit, value=shown, is_base64=binary)


def _key_facts(pool: Pool, key: keys_pb2.Key, name: str) -> dict[str, str]:
    facts = {
        "Operations": ", ".join(KeyOperation(operation).azure_name for operation in key.key_operations),
        "Exportable": "Yes, with a release policy" if key.attributes.exportable else "No",
    }
    with suppress(PermissionDenied):  # in a vault, the policy has a data action of its own
        policy = pool.get_key_rotation_policy(name)
        parts = [
            f"{action.time_after_create} after creation"
            if action.time_after_create
            else f"{action.time_before_expiry} before expiry"
            for action in policy.lifetime_actions
            if action.action == keys_pb2.LIFETIME_ACTION_TYPE_ROTATE
        ]
        if policy.expiry_time:
            parts.append(f"new versions expire after {policy.expiry_time}")
        facts["Rotation policy"] = "; ".join(parts) or "None"
    return facts


def _certificate_facts(pool: Pool, listed: Any) -> dict[str, str]:
    if not listed.thumbprint:
        return {}
    facts = {"SHA-1 thumbprint": listed.thumbprint.hex().upper()}
    with suppress(PermissionDenied):  # access policies separate "get" from "list"
        der = listed.certificate_der or pool.get_certificate(listed.name).certificate_der
        names = certificate_reading.x509_props(der).get("sans", {})
        facts["Alternative names"] = ", ".join(name for each in names.values() for name in each) or "None"
    return facts


def _now(pool: Pool) -> datetime:
    """Return the time on the pool's clock, which in a testing pool may be ahead of real time."""
    return datetime.now(UTC) + timedelta(seconds=pool.call(calls.partition_status()).clock_offset_seconds)


PAGES: Final[dict[str, Page]] = {
    path: functools.partial(page, kind)
    for kind, vault in ((KEY, ""), *((kind, "{vault}") for kind in KINDS.values()))
    for path, page in ((kind.path(vault), _list), (kind.path(vault, "{name}"), _show))
}
ACTIONS: Final[dict[str, Action]] = {}
