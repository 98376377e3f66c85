"""A chaos test does not pass after one of its threads has failed."""

from __future__ import annotations

import threading
from unittest import mock

import pytest

from hsm_pool.tools.chaos.background import inject_faults
from hsm_pool.tools.chaos.injector import FaultInjector
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.chaos.watch import Watch


def test_an_error_of_the_injector_reaches_the_test(target, monkeypatch):
    attempted = threading.Event()

    def fail(_):
        attempted.set()
        raise PermissionError

    monkeypatch.setattr(FaultInjector, "inject", fail)
    with pytest.raises(PermissionError), inject_faults(target.directory, ["kill-partition"], 0.1, 1):
        assert attempted.wait(60)


def test_an_error_of_the_monitor_is_reported(tmp_path):
    with Watch(PoolUnderTest(tmp_path), mock.Mock(now=lambda: 0), None, None) as watch:
        pass
    assert ["NoConnection" in error for error in watch.errors] == [True] * 3


@pytest.mark.parametrize("partition", [3, -4, "0"])
def test_a_partition_that_does_not_exist_is_rejected(tmp_path, partition):
    with pytest.raises(ValueError, match="partition must be 0, 1 or 2"):
        PoolUnderTest(tmp_path).send_signal(partition, "partition", 0)
