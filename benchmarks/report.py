"""Formats benchmark results as human-readable tables."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rich.console import Console, Group
from rich.table import Table

from benchmarks.headline_report import headline_table


def _range(value: dict[str, Any], digits: int = 0) -> str:
    low, middle, high = (f"{value[name]:,.{digits}f}" for name in ("minimum", "median", "maximum"))
    return f"{middle} ({low}-{high})"


def _earlier_tables(result: dict[str, Any]) -> Group:
    entries = [entry for group in result["compared"].values() for entry in group]
    rates = _earlier_rate_table([entry for entry in entries if "operation" in entry])
    costs = _earlier_cost_table([entry for entry in entries if "cost" in entry])
    return Group(*(table for table in (rates, costs) if table.row_count))


def _earlier_cost_table(entries: list[dict[str, Any]]) -> Table:
    table = Table(title="Costs of this checkout and the earlier commit", title_justify="left")
    for heading in ("cost", "now", "before", "ratio"):
        table.add_column(heading, justify="left" if heading == "cost" else "right")
    for entry in entries:
        table.add_row(
            entry["cost"], _range(entry["now"], 2), _range(entry["earlier"], 2), _range(entry["ratio"], 3)
        )
    return table


def _earlier_rate_table(entries: list[dict[str, Any]]) -> Table:
    table = Table(title="This checkout and the earlier commit, measured alternately", title_justify="left")
    for heading in ("operation", "per second", "before", "ratio", "partition CPU, ratio"):
        table.add_column(heading, justify="left" if heading == "operation" else "right")
    for entry in entries:
        rates = (_range(entry[name]) for name in ("operations_per_second", "earlier_operations_per_second"))
        ratios = (_range(entry[name], 3) for name in ("rate_ratio", "cpu_ratio"))
        table.add_row(entry["operation"], *rates, *ratios)
    return table


def _failover_table(result: dict[str, Any]) -> Table:
    return _tail_table(result["failover"], "runs")


def _growth_table(result: dict[str, Any]) -> Table:
    sizes = result["growth"]
    table = Table(title="Growth", title_justify="left")
    table.add_column("")
    for size in sizes:
        heading = f"{size['keys']:,} x {size['versions']} keys, {size['audit_records']:,} records"
        table.add_column(heading, justify="right")
    for name in sizes[0]["figures"]:
        table.add_row(name, *(_growth_cell(**size["figures"][name]) for size in sizes))
    return table


def _growth_cell(now: float, earlier: float | None = None) -> str:
    return f"{now:,.2f}" if earlier is None else f"{now:,.2f} / {earlier:,.2f} = {now / earlier:.2f}"


def _secrets_table(result: dict[str, Any]) -> Table:
    reads = Table(title="Reads of one secret over HTTPS", title_justify="left")
    for heading in ("server", "connections", "a second (minimum-maximum)"):
        reads.add_column(heading, justify="left" if heading == "server" else "right")
    for row in result["secrets"]:
        reads.add_row(row["server"], str(row["connections"]), _range(row["secrets_per_second"]))
    return reads


def _pkcs11_table(result: dict[str, Any]) -> Table:
    table = Table(title="Signatures over PKCS #11", title_justify="left")
    for heading in ("operation", "token", "threads", "a second", "CPU us"):
        table.add_column(heading, justify="left" if heading in {"operation", "token"} else "right")
    for row in result["pkcs11"]:
        figures = (_range(row[name]) for name in ("signatures_per_second", "cpu_us_per_signature"))
        table.add_row(row["operation"], row["token"], str(row["threads"]), *figures)
    return table


def _tail_table(entry: dict[str, Any], counted: str) -> Table:
    table = Table(title=f"{entry['fault']}, in milliseconds", title_justify="left")
    for heading in ("what", "median", "p99", "maximum", counted):
        table.add_column(heading, justify="left" if heading == "what" else "right")
    for name, value in entry.items():
        if name.endswith("_ms"):
            figures = [f"{value[figure]:,.0f}" for figure in ("median", "p99", "maximum")]
            table.add_row(name.removesuffix("_ms").replace("_", " "), *figures, str(value["repeats"]))
    return table


def _pause_tables(result: dict[str, Any]) -> Group:
    return Group(*(_tail_table(entry, "calls") for entry in result["pauses"]))


def _region_tables(result: dict[str, Any]) -> Group:
    tables = []
    for entry in result["regions"]:
        table = _tail_table(entry, "runs")
        table.caption = f"failed calls: {entry['failed_calls']}; within Azure's 5 s: {entry['within_target']}"
        tables.append(table)
    return Group(*tables)


def _after_idle_table(result: dict[str, Any]) -> Table:
    title = "The first requests after an idle period, in milliseconds"
    table = Table("", "signature", "write", "failed calls", title=title, title_justify="left")
    for row in result["after_idle"]:
        table.add_row(row["fault"], _range(row["sign_ms"]), _range(row["write_ms"]), str(row["failed_calls"]))
    return table


def _overload_table(result: dict[str, Any]) -> Table:
    entry = result["overload"]
    memory, writes = entry["resident_mebibytes"], entry["writes"]
    cpu_ms = entry["cpu_ms_per_done_call"]
    factor = entry["offered_calls_per_second"] / entry["maximum_calls_per_second"]
    title = [
        (
            f"{factor:.1f} times the maximum of {entry['maximum_calls_per_second']:,.1f} batches a second, "
            f"for {entry['seconds']:.0f} s: {entry['goodput_ratio']:.0%} of the maximum was done"
        ),
        (
            f"partitions' processor time a batch: {cpu_ms['overloaded']:.0f} ms, at the maximum "
            f"{cpu_ms['at_maximum']:.0f} ms"
        ),
        f"resident memory: {memory['before']} MiB before, {memory['peak']} at most, {memory['after']} after",
        (
            f"{writes['acknowledged']} writes acknowledged, {writes['lost']} lost; "
            f"{entry['processes_replaced']} processes replaced"
        ),
    ]
    table = Table(title="\n".join(title), title_justify="left")
    for heading in (
        "principal",
        "offered",
        "done",
        "refused",
        "failed",
        "done of offered",
        "p50 ms",
        "p99 ms",
    ):
        table.add_column(heading, justify="left" if heading == "principal" else "right")
    for name in ("greedy", "modest"):
        values = entry[name]
        counts = [f"{values[count]:,}" for count in ("offered", "done", "refused", "failed")]
        times = [f"{values[figure] or 0:,.0f}" for figure in ("p50_ms", "p99_ms")]
        table.add_row(name, *counts, f"{values['done_share']:.1%}", *times)
    return table


def print_tables(result: dict[str, Any]) -> None:
    """Print the result as human-readable tables."""
    console = Console()
    if not console.is_terminal:
        console = Console(width=130)
    machine = result["machine"]
    console.print(
        f"{machine['processors']} processors ({machine['processor_model']}), kernel {machine['kernel']}; "
        f"load average before: {machine['load_average_before']}; "
        f"measured in {result['seconds']:.0f} s",
        highlight=False,
    )
    if machine["load_average_before"] > machine["processors"] / 2:
        console.print("the machine was busy: trust the processor time, not the rates", style="bold")
    makers: dict[str, Callable[[dict[str, Any]], Table | Group]] = {
        "headline": headline_table,
        "compared": _earlier_tables,
        "failover": _failover_table,
        "regions": _region_tables,
        "pauses": _pause_tables,
        "after_idle": _after_idle_table,
        "failover_of_vault": lambda whole: _tail_table(whole["failover_of_vault"], "runs"),
        "growth": _growth_table,
        "secrets": _secrets_table,
        "pkcs11": _pkcs11_table,
        "overload": _overload_table,
    }
    for name, make in makers.items():
        if name in result:
            console.print(make(result))
