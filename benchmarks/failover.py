"""Loss of a machine or of a region: client impact, and the time until the pool detects it and recovers."""

from __future__ import annotations

import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.faults import LOAD_SECONDS, Load
from benchmarks.summaries import tail
from hsm_pool.client.waiting import attempts
from hsm_pool.cloud.region_controls import Regions
from hsm_pool.common.azure import azure_hosts
from hsm_pool.limits import PARTITIONS
from hsm_pool.tools.harness.local_pool import PARTS, wait_for

if TYPE_CHECKING:
    from azure.keyvault.keys import KeyClient

_Call = Callable[["KeyClient", Callable[[Any], None]], None]
"""Sends one request, and passes each response to the hook."""

REGION_TARGET_MS = 5_000
"""Azure moves new requests to the other region in about this time, the TTL of its DNS record."""
_EXTENSION = "uksouth"
_KEY = "benchmark-regions"
_POLL_SECONDS = 0.005
_WAIT_SECONDS = 60.0


class _Detection(threading.Thread):
    """Watches the controller's status.json for a change. Start it before the kill."""

    def __init__(self, pool: BenchmarkPool, index: int) -> None:
        super().__init__()
        self._file = pool.directory / "fabric" / "status.json"
        self._index = index
        # The controller sees the recovery from the previous fault only in its next polling round.
        wait_for(lambda: self._look()[0], "whole pool in the eyes of the controller")
        self._before = self._look()
        self._ended = threading.Event()
        self.at: float | None = None

    def _look(self) -> tuple[bool, int]:
        document = json.loads(self._file.read_bytes())
        view = document["partitions"][self._index]
        return view["answering"] and document["serving_count"] == PARTITIONS, view["incarnation"]

    def run(self) -> None:
        """Poll until the partition stops responding or has restarted, or fewer partitions serve."""
        while not self._ended.wait(_POLL_SECONDS):
            if self._look() != self._before:
                self.at = time.monotonic()
                return

    def end(self) -> float:
        """Wait for the detection, with a timeout, and return its time.

        Raises:
            RuntimeError: The controller noticed nothing.
        """
        self.join(_WAIT_SECONDS)
        self._ended.set()
        self.join()
        if self.at is None:
            raise RuntimeError("the controller did not notice the loss of a machine")
        return self.at


def lose_machines(pool: BenchmarkPool, runs: int, say: Callable[[str], None]) -> dict[str, Any]:
    """Kill a node agent and its child processes, one machine after the other, under load.

    Returns:
        Median, p99 and maximum in milliseconds: from the kill until the controller shows it; the longest
        time without an acknowledged write or signature; how long single calls took; until all three
        partitions serve again.
    """
    detections: list[float] = []
    writes: list[float] = []
    signatures: list[float] = []
    serving: list[float] = []
    write_waits: list[float] = []
    crypto_waits: list[float] = []
    leaders = 0
    for run in range(runs):
        victim = run % PARTITIONS
        leaders += pool.wait_for_leader() == victim
        status = pool.status(victim)
        incarnation = status.incarnation if status else 0
        detection = _Detection(pool, victim)
        with Load(pool) as load:
            load.wait(LOAD_SECONDS)
            load.writes.mark()
            load.signatures.mark()
            detection.start()
            began = time.monotonic()
            # Kill the agent first, or it would restart the others.
            pool.kill(victim, "node_agent", "store_member", "partition")

            def whole(victim: int = victim, incarnation: int = incarnation) -> bool:
                now = pool.status(victim)
                return bool(now and now.incarnation > incarnation and now.fresh) and pool.all_serve()

            wait_for(whole, "three serving partitions")
            serving.append((time.monotonic() - began) * 1000)
            load.wait(LOAD_SECONDS)
            writes.append(load.writes.longest_ms())
            signatures.append(load.signatures.longest_ms())
            write_waits += load.writes.waits_ms()
            crypto_waits += load.signatures.waits_ms()
        detections.append((detection.end() - began) * 1000)
        pool.wait_until_healthy()
        if (run + 1) % 10 == 0:
            say(f"{run + 1} of {runs} machines lost")
    return {
        "fault": "kill -9 of a node agent with all its processes",
        "store_leader_among_them": leaders,
        "detection_ms": tail(detections),
        "write_gap_ms": tail(writes),
        "crypto_gap_ms": tail(signatures),
        "write_ms": tail(write_waits),
        "crypto_ms": tail(crypto_waits),
        "three_serve_ms": tail(serving),
    }


def lose_primary(pool: BenchmarkPool, runs: int, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Add a region, then kill or pause the whole primary. The callers are in the primary's region.

    Returns:
        For each fault, the milliseconds from the fault until the extension has served each kind of caller,
        and the number of calls for which the SDK raised an exception.
    """
    regions = Regions(pool.directory)
    regions.add(_EXTENSION)
    with _sdk_client(pool) as client:
        client.create_ec_key(_KEY, hardware_protected=True)
    results = []
    for fault, number in (("killed", signal.SIGKILL), ("paused", signal.SIGSTOP)):
        say(f"the primary region is {fault}, {runs} times")
        times: dict[str, list[float]] = {}
        failed_calls = 0
        for _ in range(runs):
            regions.wait()
            for name, (milliseconds, failures) in _fail_over(pool, number).items():
                times.setdefault(name, []).append(milliseconds)
                failed_calls += failures
            pool.wait_until_healthy()
        summary = {
            "fault": f"the primary region is {fault}",
            "failed_calls": failed_calls,
            "within_target": max(map(max, times.values())) <= REGION_TARGET_MS,
        }
        results.append(summary | {name: tail(values) for name, values in times.items()})
    return results


def _fail_over(pool: BenchmarkPool, number: signal.Signals) -> dict[str, tuple[float, int]]:
    """Start three callers right after the fault. Two of them already have a connection to the primary."""
    with ExitStack() as stack:
        signer, writer, newcomer = (stack.enter_context(_sdk_client(pool)) for _ in range(3))
        for client, call in ((signer, _sign), (writer, _write)):
            if _serving_region(client, call) == _EXTENSION:
                raise RuntimeError("the gateway did not return to the primary region")
        callers = {
            "connected_client_signs_ms": (signer, _sign),
            "connected_client_writes_ms": (writer, _write),
            "new_client_signs_ms": (newcomer, _sign),
        }
        with _primary_down(pool, number) as began, ThreadPoolExecutor(len(callers)) as threads:
            futures = {
                name: threads.submit(_first_success, *caller, began) for name, caller in callers.items()
            }
            return {name: future.result() for name, future in futures.items()}


@contextmanager
def _primary_down(pool: BenchmarkPool, number: signal.Signals) -> Iterator[float]:
    """Signal the primary's node agents, partitions, store and controller, and yield the time.

    ``mhsm region stop`` would tell the gateway, which here must detect the outage by itself.
    """
    connection = pool.connection
    victims = [entry.process_ids[part] for part in reversed(PARTS) for entry in connection.partitions]
    victims.append(connection.fabric_controller["process_id"])
    supervisor = connection.supervisor_process_id
    if not supervisor or not all(victims):
        raise RuntimeError("a process of the primary region is not running")
    try:
        pool.signal_process(supervisor, signal.SIGSTOP)  # or it would restart them
        began = time.monotonic()
        for process_id in filter(None, victims):
            pool.signal_process(process_id, number)
        yield began
    finally:
        for process_id in filter(None, (*victims, supervisor)):
            pool.signal_process(process_id, signal.SIGCONT)


def _first_success(client: KeyClient, call: _Call, began: float) -> tuple[float, int]:
    """Return the milliseconds until a call has succeeded, and how many calls failed before."""
    from azure.core.exceptions import AzureError

    failures = 0
    for _ in attempts(_WAIT_SECONDS, _POLL_SECONDS):
        try:
            region = _serving_region(client, call)
        except AzureError:
            failures += 1
            continue
        if region != _EXTENSION:
            raise RuntimeError(f"the region {region} responded although it was down")
        return (time.monotonic() - began) * 1000, failures
    raise RuntimeError(f"no call succeeded within {_WAIT_SECONDS:.0f} s of the primary's outage")


def _serving_region(client: KeyClient, call: _Call) -> str:
    responses: list[Any] = []
    call(client, responses.append)
    return str(responses[-1].http_response.headers["x-ms-keyvault-region"])


def _sign(client: KeyClient, hook: Callable[[Any], None]) -> None:
    from azure.keyvault.keys.crypto import SignatureAlgorithm

    client.get_cryptography_client(_KEY).sign(SignatureAlgorithm.es256, bytes(32), raw_response_hook=hook)


def _write(client: KeyClient, hook: Callable[[Any], None]) -> None:
    client.update_key_properties(_KEY, tags={"at": str(time.time())}, raw_response_hook=hook)


@contextmanager
def _sdk_client(pool: BenchmarkPool) -> Iterator[KeyClient]:
    """Yield a client of the production URL, with the SDK's default timeouts and retries."""
    # The other benchmarks run without the Azure SDK.
    from azure.identity import ClientSecretCredential
    from azure.keyvault.keys import KeyClient

    rest, gateway = pool.connection.rest, pool.connection.gateway
    assert rest is not None
    assert gateway is not None
    options: dict[str, Any] = {"proxies": {"https": gateway.proxy_url}, "connection_verify": gateway.ca_file}
    credential = ClientSecretCredential(
        gateway.tenant_id, rest.client_id, rest.client_secret, authority=azure_hosts.LOGIN, **options
    )
    with credential, KeyClient(gateway.hsm_url, credential, **options) as client:
        yield client
