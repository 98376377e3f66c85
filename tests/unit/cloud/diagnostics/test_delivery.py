"""Each record is delivered at least once, or is reported as lost."""

from __future__ import annotations

import threading

import pytest

from hsm_pool import limits
from hsm_pool.cloud.diagnostics.delivery import FILE, LogDelivery
from hsm_pool.cloud.messages import ApiError
from hsm_pool.partition.audit import files, query
from tests.support.running_pool import until
from tests.unit.cloud.diagnostics.conftest import SETTINGS


def test_a_setting_gets_each_record_of_its_vault_and_lifetime_once(site, monkeypatch):
    monkeypatch.setattr(limits, "DIAGNOSTIC_SCAN_RECORDS_MAX", 2)
    site.record("before")
    site.put()
    site.record("write", 0, 1, 2)
    site.record("kv1", vault="kv12")
    site.record("read", 2)
    site.put(workspaceId="added")
    site.cloud.call("DELETE", f"{SETTINGS}/audit")
    site.record("after")
    assert site.deliver() == ["write", "read"]


def test_a_stopped_partition_delays_only_its_own_reads(site):
    site.put()
    site.record("read", 0)
    site.record("write", 0, 1, 2)
    site.down = {0}
    assert site.deliver() == ["write"]
    assert "partition 0" in site.status()["error"]
    site.down = set()
    assert site.deliver() == ["read"]
    assert site.status() == {"delivered": 2, "lostRecords": 0, "lostLogs": 0, "error": ""}


def test_a_write_that_fails_is_retried(site):
    site.put()
    site.record("write", 0, 1, 2)
    site.error = ApiError(400, "AzuriteNotInstalled", "Install Azurite.")
    assert (site.deliver(), site.status()["error"]) == ([], "Install Azurite.")
    site.error = None
    assert (site.deliver(), site.deliver()) == (["write"], [])


@pytest.mark.parametrize(("is_killed", "repeated"), [(False, []), (True, ["first"])])
def test_a_restart_continues_after_the_saved_position(site, monkeypatch, is_killed, repeated):
    site.put()
    site.record("first")
    site.deliver()
    if is_killed:
        monkeypatch.setattr(site.cloud.logs, "_save", lambda _stream: None)
    site.stop()
    site.record("second")
    site.start()
    assert site.deliver() == [*repeated, "second"]


@pytest.mark.parametrize("has_position", [True, False])
def test_records_that_retention_removed_are_counted(site, has_position):
    site.put()
    if has_position:
        site.deliver()
    for number in range(1, 21):
        site.record(number)
    directory = site.logs[0].directory
    files.list_files(directory, files.RECORDS)[0].unlink()
    first = query.first_index(directory)
    assert site.deliver() == list(map(str, range(first, 21)))
    assert site.status()["lostRecords"] == first - has_position > 0


def test_records_that_were_removed_before_the_setting_are_not_counted(site):
    for number in range(20):
        site.record(number)
    files.list_files(site.logs[0].directory, files.RECORDS)[0].unlink()
    site.put()
    assert (site.deliver(), site.status()["lostRecords"]) == ([], 0)


def test_a_replaced_log_is_reported_and_read_from_its_start(site):
    site.put()
    site.record("old")
    site.deliver()
    site.logs[0].close()
    site.logs[0] = site.new_log("replacement")
    site.record("new")
    assert (site.deliver(), site.status()["lostLogs"]) == (["new"], 1)


def test_a_vault_that_reuses_the_name_in_another_group_is_not_logged(site):
    site.put()
    site.group = "other"
    site.record("private")
    assert site.deliver() == []


def test_a_reset_discards_the_backlog_of_a_setting_that_it_removes(site):
    site.put()
    site.record("old")
    site.cloud.documents.reset("new")
    assert site.deliver() == []


def test_idle_settings_share_one_request_for_each_partition(site):
    for name in "abc":
        site.put(name)
    site.deliver()
    site.reads = 0
    site.deliver()
    assert site.reads == 3


def test_the_thread_runs_only_while_a_setting_delivers(site):
    def is_running():
        return any(thread.name == "diagnostic-logs" for thread in threading.enumerate())

    site.put(storageAccountId=None, workspaceId="workspace")
    LogDelivery.resume(site.cloud.logs)
    assert not (is_running() or (site.directory / FILE).exists())
    site.put()
    LogDelivery.resume(site.cloud.logs)
    assert is_running()
    site.cloud.call("DELETE", f"{SETTINGS}/audit")
    until(lambda: not is_running(), 30, "the end of the thread")
