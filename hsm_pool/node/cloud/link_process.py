"""The process that carries messages between the two regions of a Managed HSM, and reports their counters."""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

import grpc

from hsm_pool.client.region_files import Observation, RegionFiles
from hsm_pool.client.region_pair import observation
from hsm_pool.cloud.region_link import LinkFailed, RegionLink
from hsm_pool.common import logs
from hsm_pool.common.files.atomic_write import remove_temporary_files, write_atomically
from hsm_pool.common.network import inner_channels
from hsm_pool.common.settings import Identity
from mhsm.region.v1 import region_pb2, region_pb2_grpc

_PAUSE_SECONDS: Final = 0.2
_REPORT_SECONDS: Final = 1.0
_OPTIONS: Final = (("grpc.max_reconnect_backoff_ms", 1_000),)

_log = logs.ProblemLogger()


def _observe(stubs: Sequence[region_pb2_grpc.RegionServiceStub], previous: Observation) -> Observation:
    """Return a region's current counters, or ``previous`` if no partition responds."""
    for stub in stubs:
        asked_at = time.time()
        with suppress(grpc.RpcError):
            response = stub.GetRegionStatus(region_pb2.GetRegionStatusRequest(), timeout=_REPORT_SECONDS)
            return observation(response.status, asked_at)
    return previous


def run(files: RegionFiles, primary: Sequence[str], extension: Sequence[str]) -> None:
    """Run until the process is killed. ``primary`` and ``extension`` are the partitions' client endpoints."""
    identity = Identity(*(str(files.link / name) for name in ("link.crt", "link.key", "link-trusted.crt")))
    tls = inner_channels.credentials(identity)
    link = RegionLink(primary, extension, tls)
    primary_stubs, extension_stubs = (
        [region_pb2_grpc.RegionServiceStub(inner_channels.open_channel(one, tls, _OPTIONS)) for one in side]
        for side in (primary, extension)
    )
    remove_temporary_files(files.link)
    report = files.report()
    report_at = 0.0
    while True:
        began_at = time.time()
        is_cut = files.cut_file.exists()
        progressed = False
        failure = ""
        try:
            progressed = not is_cut and link.step()
        except LinkFailed as error:
            failure = str(error)
        if failure and not report.failure:
            _log.warning("replication failed", reason=failure)
        is_due = is_cut != report.is_cut or time.monotonic() >= report_at
        report = replace(report, is_cut=is_cut, failure=failure)
        if is_due:
            # GetRegionStatus is exact, but takes a lease, which would keep the pools from idling.
            if is_cut or failure or files.count_file.exists():
                sides = [_observe(primary_stubs, report.primary), _observe(extension_stubs, report.extension)]
            else:
                sides = [observation(status, began_at) for status in link.statuses if status]
            report = replace(report, primary=sides[0], extension=sides[1])
            with suppress(OSError):  # a full disk must not stop the replication
                write_atomically(files.link / "report.json", json.dumps(asdict(report)).encode())
            report_at = time.monotonic() + _REPORT_SECONDS
        if not progressed:
            time.sleep(_PAUSE_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first-pool", type=Path, required=True)
    parser.add_argument("--name", required=True)
    for option in ("--primary", "--extension"):
        parser.add_argument(option, action="append", required=True)
    arguments = parser.parse_args()
    run(RegionFiles(arguments.first_pool, arguments.name), arguments.primary, arguments.extension)


if __name__ == "__main__":
    main()
