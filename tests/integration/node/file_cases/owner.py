"""The pool's owner, who has a copy of the damaged file, and does only what a finding says."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import time

from hsm_pool.client.connection import load_connection
from hsm_pool.client.waiting import wait_until
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from hsm_pool.status.findings import Code, Manual
from mhsm.etcd.v3 import rpc_pb2
from tests.integration.node.file_cases.cases import NODE
from tests.support.running_pool import until
from tests.support.store_access import StoreAccess

_PATIENCE_SECONDS = 120
_POLL_SECONDS = 0.5
_STEPS_MAX = 6
_STABLE_SECONDS = 1
"""How long a step must be shown before the owner follows it."""
_SLOW_SECONDS = 20
"""The same for a replacement, which the controller may begin first, and for a step that may have worked."""


class Owner:
    def __init__(self, pool, file):
        self._pool = pool
        self._file = file
        self._copy = pool.home / "copy-of-file"
        subprocess.run(["cp", "-a", file, self._copy], check=True)
        self.followed = []
        """The code of each finding whose steps were needed."""

    def start(self):
        """Start the pool without waiting for a node that cannot start."""
        done = self._pool.run(f"mhsm up --start-timeout 8 --data-dir {self._pool.operator}", codes=None)
        print(done.stderr)
        if not supervisor_process_id(self._pool.operator):
            self.followed.append(Code.FILE_DAMAGED)
            self._restore_file(done.stderr)
            self._pool.use("mhsm up")
        until((self._pool.operator / "connection.json").exists, 60, "the connection file")

    def restore_health(self):
        """Return once the status has no finding, and the clients confirm that."""
        shown = None
        shown_at = time.monotonic()
        seen = None

        def is_healthy():
            nonlocal shown, shown_at, seen
            report = self._pool.report()
            health = report.observed.health
            seen = health.auto_heal, report.findings
            if not report.findings and (health.failure_tolerance, health.auto_heal) == (1, "READY"):
                seen = self._pool.failure_of_clients()
                return not seen and not self._pool.report().findings
            finding = next((each for each in report.findings if each.steps), None)
            steps = finding.steps if finding and finding.steps[0].manual is not Manual.WAIT else None
            if steps != shown:
                shown = steps
                shown_at = time.monotonic()
            elif steps and time.monotonic() - shown_at > self._delay_seconds(finding):
                self._follow(finding)
                shown = None
            return False

        assert wait_until(is_healthy, _PATIENCE_SECONDS, _POLL_SECONDS), f"after {self.followed}: {seen}"

    def _follow(self, finding):
        first = finding.steps[0]
        if finding.code in {Code.AUDIT_UNWRITABLE, Code.AUDIT_NOT_COSIGNED}:
            self._begin_new_audit_log(finding)
        elif finding.code is Code.STORE_CORRUPT:
            self._remove_corrupt_member()
        elif first.manual is Manual.FILES:
            self._restore_file(finding.message)
        elif first.command:
            for step in finding.steps:
                self._run(step)
        else:
            return  # "read the log" neither names the file nor repairs it
        print(finding)
        self.followed.append(finding.code)
        assert len(self.followed) <= _STEPS_MAX, self.followed

    def _run(self, step):
        if step.command[0] == "mhsm-fabric":
            print(self._pool.run_fabric(*step.command[1:]).stderr)
        else:
            self._pool.run(f"{shlex.join(step.command)} --data-dir {self._pool.operator}", codes=None)

    def _restore_file(self, message):
        name = str(self._file).removeprefix(f"{self._pool.operator}/")
        assert name.partition("/hsm_pool/")[0] in message, message  # a firmware image is named as a whole
        subprocess.run(["cp", "-a", self._copy, self._file], check=True)

    def _begin_new_audit_log(self, finding):
        assert any(f"nodes/{NODE}/audit" in step.text for step in finding.steps)
        is_running = finding.code is Code.AUDIT_UNWRITABLE
        if not is_running:
            self._pool.use("mhsm down")
        shutil.rmtree(self._pool.node_directory(NODE) / "audit")
        self._pool.has_lost_log = True
        if is_running:
            self._run(finding.steps[0])
        else:
            self._pool.use("mhsm up")

    def _remove_corrupt_member(self):
        """Follow trouble.md, where a comparison of hashes finds the member. The controller repairs it."""
        self._pool.use("mhsm down")
        shutil.rmtree(self._pool.node_directory(NODE) / "store")
        self.start()
        with StoreAccess(load_connection(self._pool.operator)) as store:
            request = rpc_pb2.AlarmRequest(action="GET")
            for alarm in store.maintenance.Alarm(request, timeout=60, wait_for_ready=True).alarms:
                request = rpc_pb2.AlarmRequest(
                    action="DEACTIVATE", member_id=alarm.member_id, alarm=alarm.alarm
                )
                store.maintenance.Alarm(request, timeout=60)

    def _delay_seconds(self, finding):
        if finding.code is Code.PROCESS_FAILING:
            return 2 * _SLOW_SECONDS  # its step says to wait for etcd's comparison, which runs every 30 s
        if finding.code is Code.REPAIR_BLOCKED and self.followed:
            return _SLOW_SECONDS  # the agent may not have checked the restored file yet
        is_replacement = finding.steps[0].command[:1] == ("mhsm-fabric",)
        return _SLOW_SECONDS if is_replacement or finding.code in self.followed[-1:] else _STABLE_SECONDS
