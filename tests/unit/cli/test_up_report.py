"""The suggestions and warnings of mhsm up when the pool has started."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner

from hsm_pool.cli.common.options import data_directory_option
from hsm_pool.cli.pool.up import up_report
from hsm_pool.cli.pool.up.start_readiness import Started


@pytest.mark.parametrize("given", [True, False])
def test_suggestions_repeat_the_data_directory_where_it_is_an_option(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, given: bool
) -> None:
    """After ``--``, it would be an argument of the user's program."""
    entry = SimpleNamespace(
        is_here=True,
        endpoint="127.0.0.1:3",
        rest_endpoint="127.0.0.1:1",
        index=0,
        metrics_endpoint="127.0.0.1:2",
    )
    gateway = SimpleNamespace(hsm_url="", proxy_url="")
    connection: Any = SimpleNamespace(partitions=[entry], rest=True, gateway=gateway, payment=None)
    monkeypatch.setattr(up_report, "load_connection", lambda _: connection)

    @click.command()
    @data_directory_option
    def up(data_dir: Path) -> None:
        up_report.report_started(data_dir, Started(("SERVING",)), created=True, joined=False, as_json=False)

    arguments = ["--data-dir", str(tmp_path)] if given else []
    result = CliRunner().invoke(up, arguments, env={"MHSM_DATA_DIR": str(tmp_path)})
    option = f" --data-dir {tmp_path}" if given else ""
    assert "gRPC with a client certificate: 127.0.0.1:3\n" in result.stdout
    assert result.stderr.splitlines() == [
        f"next: mhsm status{option}",
        f"next: mhsm run{option} -- COMMAND",
        f"next: mhsm env --proxy{option}",
    ]
