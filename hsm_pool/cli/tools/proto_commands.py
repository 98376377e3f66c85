"""mhsm proto: export the gRPC API's .proto files, for generating clients in other languages."""

from __future__ import annotations

from pathlib import Path

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import write_new
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import json_option, output_directory_option
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.client.command_lines import command


@click.group("proto", cls=LazyGroup)
def proto_group() -> None:
    """Export the .proto files of the gRPC API."""


@proto_group.command("export", short_help="Write the .proto files; no pool needs to run.")
@output_directory_option(
    "--output-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for the files, created if necessary. Use it as protoc's import path.",
)
@json_option
@typed_errors
def export(output_dir: Path, as_json: bool) -> None:
    """Write the client-facing .proto files and their imports; no pool needs to run.

    You need to generate code only for the files below mhsm/. The other files are standard imports, whose
    generated code comes with the protobuf and gRPC libraries of each language.
    """
    from hsm_pool.tools.proto_sources import proto_sources

    sources = proto_sources()
    for path in (output_dir / name for name in sources):
        if path.exists() or path.is_symlink():
            fail(f"{path} exists and is not overwritten", "choose another directory or move it away")
    for name, content in sources.items():
        (output_dir / name).parent.mkdir(parents=True, exist_ok=True)
        write_new(output_dir / name, content, 0o644)
    own = [name for name in sources if name.startswith("mhsm/")]
    report(
        {"output_dir": str(output_dir), "files": own, "imports": [n for n in sources if n not in own]},
        as_json=as_json,
        text=f"wrote {len(sources)} .proto files to {output_dir}",
        next_steps=command("protoc -I {} --go_out=. mhsm/keys/v1/keys.proto", output_dir),
    )
