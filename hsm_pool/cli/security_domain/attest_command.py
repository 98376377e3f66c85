"""mhsm attest: verify the partitions' evidence against the root certificates and the admission policy."""

from __future__ import annotations

import json
import os
from pathlib import Path

import click

from hsm_pool import limits
from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import fail_on_parse_error, read_value
from hsm_pool.cli.common.options import (
    EXISTING_FILE,
    NEW_FILE,
    CommonOptions,
    common_options,
    partition_option,
)
from hsm_pool.cli.common.suggestions import command_line_with
from hsm_pool.cli.security_domain.evidence_files import AnchorOptions, Anchors, anchor_options, decode, encode
from hsm_pool.client.command_lines import command
from hsm_pool.client.transport.outages import Outages
from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.attestation.claims import Claims
from hsm_pool.partition.attestation.evidence import client_report_data
from hsm_pool.partition.attestation.verifier import Expected
from mhsm.evidence.v1 import evidence_pb2
from security_domain.fingerprints import words

_NONCE_BYTES = 32
_FILE_BYTES_MAX = 64 * 1024


@click.command()
@partition_option(help="Attest only this partition.")
@click.option("--output", type=NEW_FILE, help="Write the evidence to this new file.")
@click.option(
    "--verify", "evidence_file", type=EXISTING_FILE, help="Verify a file written by --output, offline."
)
@click.option("--nonce", "nonce_text", default="", help="Nonce in hex, 16-64 bytes; by default a random one.")
@anchor_options
@common_options
def attest(
    partition: int | None,
    output: Path | None,
    evidence_file: Path | None,
    nonce_text: str,
    trust: AnchorOptions,
    common: CommonOptions,
) -> None:
    """Show and verify each partition's attestation evidence: its identity, code and keys.

    If a partition does not respond, or the file of --verify lacks its evidence, the others are still
    verified, and the exit code is 5.
    """
    if evidence_file and (output or not nonce_text):
        raise click.UsageError("--verify needs --nonce and cannot be combined with --output")
    refuse_existing(output)
    nonce = _nonce(nonce_text)
    selected = [index for index in range(PARTITIONS) if partition in {None, index}]
    outages = Outages(selected)
    if evidence_file:
        saved = _read(evidence_file)
        by_partition = {index: saved[index] for index in saved if partition in {None, index}}
    else:
        by_partition = {}
        # Connect before loading the roots, so that a missing pool is the error that gets reported.
        with common.connect() as pool:
            for index in outages.available:
                with outages.tolerate(index):
                    by_partition[index] = pool.evidence(index, nonce)
    anchors = Anchors.load(common.data_dir, trust)
    data = client_report_data(nonce)
    verified = [
        anchors.verifier.verify(evidence, Expected(nonce, data, partition_index=index))
        for index, evidence in by_partition.items()
    ]
    if output:
        content = [{"partition": index, **encode(evidence)} for index, evidence in by_partition.items()]
        write_new(output, json.dumps({"evidence": content}, indent=2).encode() + b"\n", 0o644)
    missing = [index for index in selected if index not in by_partition]
    verify = command("mhsm attest --verify {} --nonce {} --partition {}", output, nonce.hex(), partition)
    common.report(
        {
            "verified": not missing,
            "missing_partitions": missing,
            "nonce": nonce.hex(),
            "root_words": anchors.words,
            "partitions": [
                {
                    "claims": claims.as_dict(),
                    "measurement_words": words(claims.measurement),
                    "firmware_version": anchors.firmware_versions.get(claims.measurement),
                }
                for claims in verified
            ],
        },
        text=[
            f"platform root: {anchors.words['platform']}",
            f"owner root:    {anchors.words['owner']}",
            *(
                line
                for claims in verified
                for line in _lines(claims, anchors.firmware_versions.get(claims.measurement))
            ),
        ],
        next_steps=verify if output else "",
    )
    if evidence_file and missing:
        fail(
            f"{evidence_file} has no evidence of partition {' and '.join(map(str, missing))}",
            "to verify one partition that it has:\n" + command_line_with("--partition {}", min(saved)),
            UNREACHABLE,
        )
    if outages.errors:
        fail(
            "; ".join(
                f"partition {index} was not attested: {error}" for index, error in outages.errors.items()
            ),
            "mhsm status\nretry when every partition is back in service, or select one with --partition",
            UNREACHABLE,
        )


def _lines(claims: Claims, firmware_version: int | None) -> list[str]:
    named = claims.as_dict()
    own = named.pop("mhsm")
    lines = [f"  {name}: {value}" for name, value in {**named, **own}.items()]
    head = (
        f"partition {claims.partition_index} of pool {claims.pool_id}: both chains verify, the policy is met",
        f"  measurement in words: {words(claims.measurement)}",
    )
    firmware = f"  firmware: version {firmware_version} of the repository"
    return [*head, *([firmware] if firmware_version else []), *lines]


def _nonce(text: str) -> bytes:
    if not text:
        return os.urandom(_NONCE_BYTES)
    try:
        nonce = bytes.fromhex(text)
    except ValueError:
        nonce = b""
    minimum, maximum = limits.EVIDENCE_NONCE_BYTES_MIN, limits.EVIDENCE_NONCE_BYTES_MAX
    if not minimum <= len(nonce) <= maximum:
        raise click.UsageError(f"--nonce must be {minimum} to {maximum} bytes in hex")
    return nonce


def _read(path: Path) -> dict[int, evidence_pb2.Evidence]:
    with fail_on_parse_error(path, "holds no evidence", "mhsm attest --output FILE"):
        content = read_value(path, _FILE_BYTES_MAX)["evidence"]
        by_partition = {int(entry["partition"]): decode(entry) for entry in content}
        if not by_partition:
            raise ValueError
        return by_partition
