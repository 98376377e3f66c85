"""Command-line options for key release and its policies."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import click

from hsm_pool.cli.common.input_files import errors_for_file, read_utf8
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, collect, combine
from hsm_pool.limits import RELEASE_POLICY_BYTES_MAX

if TYPE_CHECKING:
    from mhsm.keys.v1 import keys_pb2


attestation_token_option = click.option(
    "--attestation-token",
    type=EXISTING_FILE,
    required=True,
    help="File with a token (JWT) from an attestation authority.",
)
response_output_option = click.option(
    "--output",
    type=NEW_FILE,
    required=True,
    help="File to create for the signed response (JWS), which holds the encrypted key.",
)
exportable_option = click.option(
    "--exportable",
    is_flag=True,
    help="Allow key release. Needs a release policy and cannot be changed later.",
)


@dataclass(frozen=True, slots=True)
class ReleaseOptions:
    release_policy: Path | None
    immutable: bool


release_policy_options = combine(
    click.option("--release-policy", type=EXISTING_FILE, help="JSON file with the key's release policy."),
    click.option("--immutable", is_flag=True, help="Prevent the release policy from ever being replaced."),
    collect("release", ReleaseOptions),
)


def read_release_policy(options: ReleaseOptions) -> keys_pb2.KeyReleasePolicy | None:
    """Build the release policy from --release-policy and --immutable, or return None if not given."""
    path = options.release_policy
    if path is None:
        if options.immutable:
            raise click.UsageError("--immutable needs --release-policy")
        return None
    from hsm_pool.client import calls
    from hsm_pool.partition.core.keys import release_policy

    next_steps = "mhsm key new-release-policy --help"
    content = read_utf8(path, RELEASE_POLICY_BYTES_MAX, next_steps)
    with errors_for_file(path, next_steps):
        release_policy.parse(content)
    return calls.release_policy(content, immutable=options.immutable)
