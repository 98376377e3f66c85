"""Builds a pool's settings from the options of ``mhsm up`` and from the files that those options name."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.input_files import errors_for_file, read_value
from hsm_pool.cli.common.suggestions import command_line_with
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.pool import strict_options
from hsm_pool.cli.pool.setup_command import find_or_fetch_etcd
from hsm_pool.client.command_failures import ETCD_UNUSABLE
from hsm_pool.common.settings import AttestationAuthority, TraceSettings, check_external_key_manager
from hsm_pool.limits import ATTESTATION_AUTHORITIES_MAX
from hsm_pool.node.etcd import etcd_binary
from hsm_pool.node.supervision.process_facts import supervisor_process_id

if TYPE_CHECKING:
    from hsm_pool.node.provisioning import layout

_DESCRIPTION_BYTES_MAX = 64 * 1024
"""Maximum size of a file that describes a store, token issuer or attestation authority."""


def new_pool(options: dict[str, Any], explicit: set[str]) -> layout.NewPool:
    """Build the settings of a new pool from the options of ``mhsm up``.

    ``explicit`` holds the names of the options that the user set. The other settings keep their defaults.
    """
    from hsm_pool.node.provisioning import layout

    chosen = {name: value for name, value in options.items() if name in explicit}
    readers: dict[str, Callable[[Any], Any]] = {
        "external_store": _external_store,
        "tokens": _token_issuer,
        "administrators": lambda object_ids: tuple(map(str, object_ids)),
        "traces": _traces,
        "external_key_manager": _external_key_manager,
        "attestation_authorities": _authorities,
    }
    read = {name: readers[name](value) if name in readers else value for name, value in chosen.items()}
    read["strict_except"] = tuple(sorted(set(chosen.get("strict_except", ()))))
    read["strict"] = strict_options.is_strict(chosen.get("strict"), read["strict_except"])
    read["etcd_binary"] = ""
    if "etcd_binary" in explicit and read.get("external_store") is None:
        read["etcd_binary"] = usable_etcd(options["etcd_binary"])
    return layout.NewPool(**{"attended": False, "recoverable_days": options["recoverable_days"], **read})


def usable_etcd(configured: str | None) -> str:
    """Return the path of a supported etcd binary, or exit with an error."""
    try:
        binary = find_or_fetch_etcd(configured)
        version, warning = etcd_binary.check_version(binary)
    except etcd_binary.EtcdUnusable as error:
        fail(str(error), f"mhsm setup\n{command_line_with('--etcd PATH')}", reason=ETCD_UNUSABLE)
    echo(f"store: etcd {version}" + (f" ({warning})" if warning else ""), err=True)
    return binary


def require_stopped(directory: Path, changed: str = "settings") -> None:
    """Exit with an error if the pool is running.

    Call this before changing settings or credentials, because the pool reads them only when it starts.
    ``changed`` is the word that the error message uses for the things being changed, such as "settings".
    """
    if supervisor_process_id(directory) is not None:
        fail(
            f"the pool is running: new {changed} apply from its next start",
            "mhsm down\nthen run this command again",
        )


def _external_store(path: Path | None) -> layout.ExternalStore | None:
    if path is None:
        return None
    from hsm_pool.node.provisioning import external_store

    try:
        with warnings.catch_warnings(action="ignore"):  # a CA bundle may contain outdated certificates
            return external_store.external_store(_json(path), path.absolute().parent)
    except external_store.StoreRefused as refused:
        fail(f"{path}: {refused}", "mhsm up --help")


def _token_issuer(value: str) -> layout.ExternalIssuer | Literal["development"] | None:
    if value == "development":
        return "development"
    if value == "none":
        return None
    from hsm_pool.node.provisioning import layout

    path = Path(value)
    try:
        own = layout.ExternalIssuer(**_with_key_files(path))
        own.settings("127.0.0.1:1")  # validates the fields
    except ValueError as error:
        fail(f"{path} does not describe a token issuer: {error}", "mhsm up --help")
    except (OSError, TypeError, AttributeError):
        fail(f"{path} does not describe a token issuer", "mhsm up --help")
    return own


def _json(path: Path) -> Any:
    with errors_for_file(path, "mhsm up --help"):
        return read_value(path, _DESCRIPTION_BYTES_MAX)


def _with_key_files(path: Path) -> dict[str, Any]:
    """Read the JSON file that describes a token issuer or an attestation authority.

    The JSON file may refer to key files. In the result, their paths are made absolute, starting from the JSON
    file's directory. Exit if a key file is missing, because no partition could start without it.
    """
    described = dict(_json(path))
    for name in ("keys", "keys_ca_file"):
        value = described.get(name)
        if isinstance(value, str) and value and "://" not in value:
            file = path.absolute().parent / value
            if not file.is_file():
                fail(f"{path}: {name}: {file} is missing")
            described[name] = str(file)
    return described


def _traces(endpoint: str | None) -> TraceSettings | None:
    try:
        return TraceSettings(endpoint) if endpoint not in (None, "none") else None
    except ValueError as error:
        fail(str(error), "mhsm up --traces 127.0.0.1:4317")


def _external_key_manager(host: str | None) -> str | None:
    host = None if host == "none" else host
    try:
        check_external_key_manager(host)
    except ValueError as error:
        fail(str(error), "mhsm up --external-key-manager localhost:8443")
    return host


def _authorities(files: tuple[Path, ...]) -> tuple[AttestationAuthority, ...]:
    authorities: list[AttestationAuthority] = []
    for path in files:
        try:
            authorities.append(AttestationAuthority(**{"keys_ca_file": "", **_with_key_files(path)}))
        except (OSError, ValueError, TypeError):
            fail(f"{path} does not describe an attestation authority", "mhsm up --help")
    if len({entry.issuer for entry in authorities}) < len(authorities):
        fail("two --attestation-authority files have the same issuer", "mhsm up --help")
    if len(authorities) >= ATTESTATION_AUTHORITIES_MAX:
        fail(f"at most {ATTESTATION_AUTHORITIES_MAX - 1} attestation authorities can be named")
    return tuple(authorities)
