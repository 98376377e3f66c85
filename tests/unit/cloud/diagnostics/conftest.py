"""Resource Manager with three real audit logs, and a destination that the test can make fail."""

from __future__ import annotations

import json
import time

import pytest

from hsm_pool.cloud.diagnostics import delivery
from hsm_pool.cloud.messages import ApiError
from hsm_pool.common import timestamps
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.services.vaults.diagnostics import read_page
from tests.unit.cloud.resource_manager import GROUP, VAULT_ID, Cloud

SETTINGS = f"{VAULT_ID}/providers/Microsoft.Insights/diagnosticSettings"
ACCOUNT = f"{GROUP}/providers/Microsoft.Storage/storageAccounts/logs"
STANDARD = {"location": "x", "sku": {"name": "Standard_LRS"}}
AUDIT = {"storageAccountId": ACCOUNT, "logs": [{"category": "AuditEvent", "enabled": True}]}


def next_millisecond():
    now = timestamps.now()
    while timestamps.now() == now:
        pass


class Site:
    def __init__(self, directory):
        self.directory, self.group = directory, "shop"
        self.logs = [self.new_log(str(index)) for index in range(3)]
        self.down, self.reads, self.lines, self.error = set(), 0, [], None
        self.start()
        self.cloud.call("PUT", GROUP, {"location": "x"}).result()
        self.cloud.call("PUT", ACCOUNT, STANDARD).result()

    def new_log(self, name):
        return AuditLog(self.directory / name, "partition", 0, file_bytes=2_000)

    def start(self):
        self.cloud = Cloud(self.directory, feed=self, append=self.append)

    def stop(self):
        self.cloud.logs.close()
        self.cloud.documents.close()

    def partitions(self, _resource):
        return range(3)

    def read(self, index, *arguments):
        self.reads += 1
        if index in self.down:
            raise ApiError(503, "ServiceUnavailable", "")
        log = self.logs[index]
        assert log.wait_synced(log.size, 30)
        return read_page(log, *arguments, LogReader(log.directory)) | {
            "vault": {"group": self.group, "rbac": True}
        }

    def disconnect(self):
        pass

    def append(self, _account, _container, _blob, lines):
        if self.error:
            raise self.error
        self.lines += lines

    def put(self, name="audit", caller="development", **properties):
        next_millisecond()
        return self.cloud.call("PUT", f"{SETTINGS}/{name}", {"properties": AUDIT | properties}, caller)

    def status(self):
        return self.cloud.call("GET", f"{SETTINGS}/audit").result().get("delivery")

    def record(self, name, *partitions, vault="kv1"):
        """Log a read at one partition, or a write at several."""
        next_millisecond()
        operation = Operation("SecretGet", "token/a", object_id=ObjectId.parse(f"{vault}/secrets/{name}"))
        line = operation.record(time.time_ns(), 1) if len(partitions) > 1 else operation.record()
        for index in partitions or (0,):
            self.logs[index].append(line)

    def deliver(self):
        """Return the names of the secrets in the newly delivered records."""
        self.lines = []
        while self.cloud.logs.step():
            pass
        return [json.loads(line)["properties"]["id"].rpartition("/")[2] for line in self.lines]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(delivery, "_RETRY_SECONDS", 0)
    monkeypatch.setattr(delivery, "_POLL_SECONDS", 0)
    created = Site(tmp_path)
    yield created
    created.stop()
    for log in created.logs:
        log.close()
