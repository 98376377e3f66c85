"""mhsm openapi: export an OpenAPI description of the REST API."""

from __future__ import annotations

import json
from pathlib import Path

import click

from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.options import NEW_FILE, json_option
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.runner import typed_errors


@click.command("openapi")
@click.option("--output", type=NEW_FILE, required=True, help="File for the document.")
@json_option
@typed_errors
def openapi(output: Path, as_json: bool) -> None:
    """Write an OpenAPI document for the pool's REST API; no pool needs to run."""
    from hsm_pool.tools.openapi.document import openapi_document

    refuse_existing(output)
    document = openapi_document()
    write_new(output, json.dumps(document, indent=2).encode() + b"\n")
    count = sum(len(methods) for methods in document["paths"].values())
    report(
        {"operations": count, "output": str(output)},
        as_json=as_json,
        text=f"wrote a description of {count} operations to {output}",
        next_steps="mhsm env",
    )
