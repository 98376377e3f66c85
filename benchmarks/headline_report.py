"""Formats the result of the headline benchmark as one table, with a column for each server."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from rich.table import Table

_SERVERS = {"pool": "pool", "vault_dev": "Vault, development mode", "vault_raft": "Vault, 3 Raft nodes"}
_IDLE = (
    ("idle CPU, all processes", "cpu_percent", "{:.1f} % of a core"),
    ("idle disk writes", "written_mb_per_minute", "{:.2f} MB a minute"),
    ("memory (PSS), all processes", "pss_mib", "{:.0f} MiB"),
)
_SIGNATURES = {
    "rest_16": "ES256, REST, 16 connections",
    "rest_1": "ES256, REST, 1 connection",
    "client_16": "ES256, pool.sign(), 16 callers",
    "client_1": "ES256, pool.sign(), 1 caller",
    "stub_16": "ES256, stock stub, 16 callers",
    "stub_1": "ES256, stock stub, 1 caller",
}


def headline_table(result: dict[str, Any]) -> Table:
    """Return the table of medians. The JSON result also has each minimum and maximum."""
    start, idle, sign, writes = (result["headline"][name] for name in ("start", "idle", "sign", "create_key"))
    servers = [name for name in _SERVERS if name in start]
    caption = (
        f"Start: as a multiple of importing {start['libraries']} ({start['import_seconds']['median']} s).\n"
        f"Idle: over {idle['seconds']:.0f} s. Disk writes and memory need root; writes also need a disk.\n"
        f"ES256: the servers' CPU time, also as a multiple of the library's "
        f"({sign['library_cpu_us']['median']} µs), and the rate.\n"
        f"Key creation: also as a share of puts to the pool's etcd "
        f"({writes['etcd_put']['writes_per_second']['median']:,.0f}/s)."
    )
    table = Table("", *(_SERVERS[name] for name in servers), caption=caption, caption_justify="left")

    def add(label: str, figures: dict[str, Any], cell: Callable[[Any], str]) -> None:
        table.add_row(label, *(cell(figures[name]) if name in figures else "" for name in servers))

    add("start, until it serves", start, _start_cell)
    for label, name, template in _IDLE:
        add(label, idle, partial(_idle_cell, name, template))
    for name, label in _SIGNATURES.items():
        add(label, sign[name], _sign_cell)
    created = {**writes, "pool": {**writes["create_ec_key"], "share": writes["ratio_to_put"]}}
    add(f"key creation, {writes['writers']} writers", created, _write_cell)
    return table


def _start_cell(figures: dict[str, Any]) -> str:
    return f"{figures['ratio']['median']:.1f}x, {figures['seconds']['median']:.2f} s"


def _idle_cell(name: str, template: str, figures: dict[str, Any]) -> str:
    return "not measured" if figures[name] is None else template.format(figures[name])


def _sign_cell(figures: dict[str, Any]) -> str:
    names = ("cpu_ratio_to_library", "cpu_us_per_operation", "operations_per_second")
    ratio, cpu, rate = (figures[name]["median"] for name in names)
    return f"{ratio:.1f}x, {cpu:,.0f} µs, {rate:,.0f}/s"


def _write_cell(figures: dict[str, Any]) -> str:
    share = f"{100 * figures['share']['median']:.0f} %, " if "share" in figures else ""
    return f"{share}{figures['writes_per_second']['median']:,.0f}/s"
