"""Decides, before a partition accepts a connection, whether the code that it runs may serve."""

from __future__ import annotations

import math
import signal
from pathlib import Path

import structlog

from hsm_pool.common.files import json_files
from hsm_pool.common.process import process_environment
from hsm_pool.common.settings import FirmwareSettings, PartitionSettings
from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware import locations
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import INSTALLED, STARTS_MAX, Slots
from hsm_pool.partition.firmware.verdicts import Verdicts

_log = structlog.get_logger()
_SELF_TEST_SECONDS = 30


class MustRestart(Exception):
    """The process must exit, so that the node agent can start other code."""


def find_fault(settings: PartitionSettings) -> Failure | None:
    """Return why the partition must stay out of service, or None if it may serve.

    Raises:
        MustRestart: This is not the active image, or the node should try to fall back.
    """
    if running().version == INSTALLED and not locations.has_repository(settings):
        return None
    firmware = locations.settings_of(settings)
    slots = Slots(Path(firmware.directory))
    active = slots.active()
    if running().version != active.version or not slots.matches(active.version, running().measurement):
        if active.version == INSTALLED:
            return Failure.CHANGED
        # The image is damaged. If it is missing, Python has imported the installed package instead.
        _fetch_again(firmware, slots, active.version)
        raise MustRestart
    if not active.confirmed:
        slots.drop_damaged_fallback()
    verdicts = Verdicts(Path(firmware.directory))
    if verdicts.has_passed(running().measurement):
        return None
    fault = verdicts.failure(running().measurement)
    if fault is None:
        fault = _test(settings, slots, verdicts)
    # With more starts, the agent has already found that it cannot fall back.
    if fault and not active.confirmed and active.starts <= STARTS_MAX:
        slots.give_up(Failure.FAULTY if fault is Failure.READ_BACK else fault)
        raise MustRestart
    return fault


def _fetch_again(firmware: FirmwareSettings, slots: Slots, version: int) -> None:
    from hsm_pool.partition.firmware.update import FirmwareSource  # loads TUF, which few pools use

    _log.error("the active firmware image is missing or damaged", version=version)
    try:
        root = json_files.read_content(Path(firmware.root_file))
        source = FirmwareSource(Path(firmware.repository), Path(firmware.directory, "metadata"), root)
        published, content = source.fetch(version)
        slots.stage(content, published.manifest, published.measurement)
    except (FirmwareRefused, OSError) as error:
        _log.critical("firmware not staged", version=version, reason=str(error))


def _test(settings: PartitionSettings, slots: Slots, verdicts: Verdicts) -> Failure | None:
    failures, has_timed_out = _run_self_test(settings)
    if not failures:
        _log.info("self-test passed", version=running().version)
        verdicts.record(running().measurement, None)
        return None
    _log.critical("self-test failed", version=running().version, reason=failures[0])
    report = "\n".join(failures) + "\n"
    slots.save_self_test_report(report)
    fault = Failure.SELF_TEST
    if has_timed_out and len(failures) == 1:  # any other failure is a wrong result
        fault = Failure.TIMED_OUT
    # The cause may be a library. An image can then be released again with a new measurement, but the
    # installed package cannot, so it is tested at each start.
    if fault is Failure.SELF_TEST and running().version != INSTALLED:
        verdicts.record(running().measurement, fault)
    return fault


def _run_self_test(settings: PartitionSettings) -> tuple[list[str], bool]:
    """Return one line for each failure, and whether a timeout ended the test."""
    from hsm_pool.partition.self_test import (
        checks,
        key_algorithms,
        payment_algorithms,
        storage,
    )  # rarely needed

    has_timed_out = False

    def time_out(*_: object) -> None:
        nonlocal has_timed_out
        has_timed_out = True
        raise checks.TimedOut

    tests = key_algorithms.tests() | payment_algorithms.tests() | storage.tests(Path(settings.data_directory))
    signal.signal(signal.SIGALRM, time_out)
    signal.alarm(math.ceil(_SELF_TEST_SECONDS * process_environment.timeout_factor()))
    failures = checks.run(tests)
    signal.alarm(0)
    return failures, has_timed_out
