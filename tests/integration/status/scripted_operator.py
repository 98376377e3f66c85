"""An operator who reads only ``mhsm status --json``, runs the first step, and reads it again."""

from __future__ import annotations

import json
import shlex
import shutil
import time
from enum import Enum

from fabric_controller.controller import read_status_file
from hsm_pool.cli.common.exit_codes import LOCKED, UNREACHABLE
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from tests.support.loopback_machines import ALL
from tests.support.retries import report_retry
from tests.upgrade.stored_pool import ACTIVATION

_PATIENCE_SECONDS = 60
_POLL_SECONDS = 0.5
_ACTIONS_MAX = 12
_WORK = {"CEREMONY_IN_PROGRESS", "RESTORE_IN_PROGRESS"}
_FOR_OFFICERS = {"LOCKED", "NOT_ACTIVATED", "POOL_LOST", "DISKS_OUTDATED", "STORE_ROLLED_BACK"}
_DOWN = ["mhsm", "down"]
_BACK_UP = ["mhsm", "backup", "create"]


class Ending(Enum):
    HEALTHY = "a failure tolerance of 1"
    BACKUP = "a backup"
    NEW_POOL = "a recovery from one disk"


class WrongAdvice(AssertionError):
    pass


def read_findings(site, machine=None):
    """Return the status. That of a stopped machine is an error, whose next command is the only step."""
    directory = site.operator if machine is None else site.directory(machine)
    done = site.run(f"mhsm status --json --data-dir {directory}", codes=(0, LOCKED, UNREACHABLE))
    if done.stdout:
        return json.loads(done.stdout)
    command = shlex.split(json.loads(done.stderr)["error"]["next"][0].partition(" --data-dir")[0])
    step = {"command": command, "machine": machine, "manual": None, "discards_data": False}
    return {"findings": [{"code": "STOPPED", "effect": "ALL_CALLS_FAIL", "steps": [step]}]}


def _codes(status):
    return {finding["code"] for finding in status["findings"]}


class Operator:
    """``tasks`` has a function for each code whose step needs a person, or that does not affect clients.

    The function gets the finding's steps. It returns an Ending if the steps lead to a new pool.
    """

    def __init__(self, site, tasks, *, may_discard):
        self._site = site
        self._tasks = tasks
        self._may_discard = may_discard
        self._status = {}
        self._findings = {}
        self.actions = []

    def follow(self):
        while len(self.actions) < _ACTIONS_MAX:
            before = self._status
            advice = self._await_advice()
            if self.actions and not self.actions[-1]["manual"]:
                self._check_no_harm(before, advice)
            if advice is None:
                return Ending.HEALTHY
            code, steps = advice
            self.actions.append(steps[0])
            print(f"{code}: {steps[0]}")
            if ending := self._act(code, steps):
                return ending
        raise WrongAdvice(f"the steps do not end: {self.actions}")

    def _check_no_harm(self, before, advice):
        """Compare the status with the one before the last step, which was automatic."""
        if advice and advice[0] == "LOCKED" and any(row["fresh"] for row in before.get("partitions", ())):
            raise WrongAdvice(f"an automatic step has locked a serving pool: {self.actions[-1]}")
        if ended := (_codes(before) & _WORK) - _codes(self._status):
            raise WrongAdvice(f"an automatic step has ended {ended}: {self.actions[-1]}")

    def _is_rolling_out(self):
        work = read_status_file(self._site.directory(0) / "fabric").get("work", {})
        return work.get("state") == "running" and work["goal"] in {"patch", "restart"}

    def _await_advice(self):
        """Wait for a new step, or for a healthy pool, that two consecutive statuses agree on."""
        deadline = time.monotonic() + _PATIENCE_SECONDS
        previous = "nothing yet"
        while time.monotonic() < deadline:
            advice = self._first_advice()
            if advice is None and not self._is_healthy():
                advice = "wait"
            elif advice and advice[1][0] in self.actions:
                advice = "done already"
            elif advice and not self._can_follow(*advice):
                advice = "no person is needed"
            elif advice == previous:
                return advice
            previous = advice
            time.sleep(_POLL_SECONDS)
        problem = "a step has no effect" if previous == "done already" else "no step helps"
        raise WrongAdvice(f"{problem}, after {self.actions}: {json.dumps(self._findings)}")

    def _can_follow(self, code, steps):
        """A step for a person that the state does not need may still be shown while a process restarts."""
        is_routine = code in _FOR_OFFICERS and steps[0]["manual"] == "OFFICERS"
        return (
            not steps[0]["manual"]
            or is_routine
            or steps[0]["command"] == _DOWN
            or steps[0]["command"][:3] == _BACK_UP
            or bool(self._tasks.get(code))
        )

    def _first_advice(self):
        seen = {}
        advice = self._advice_on(None, seen)
        self._status = seen[None]
        self._findings = {str(machine): status["findings"] for machine, status in seen.items()}
        return advice

    def _advice_on(self, machine, seen):
        """A step that reads another machine's status continues there. ``seen`` collects the statuses."""
        seen[machine] = read_findings(self._site, machine)
        findings = [each for each in seen[machine]["findings"] if each["steps"]]
        for finding in findings:
            self._check(finding)
        for finding in findings:
            if self._site.gone and finding["code"] == "PARTITION_UNREACHABLE":
                # The person knows that the machines will not return, and skips to that alternative.
                if steps := [each for each in finding["steps"] if each["manual"] == "OFFICERS"]:
                    return "POOL_LOST", steps
                continue
            code = finding["code"]
            step = finding["steps"][0]
            if step["manual"] == "WAIT" or (finding["effect"] == "NONE" and code not in self._tasks):
                continue
            if step["manual"] and step["command"] == _DOWN and _codes(seen[None]) & _WORK:
                continue  # the person decides to finish that work first
            if step["command"] != ["mhsm", "status"]:
                return code, finding["steps"]
            other = step["machine"]
            if other not in seen and (advice := self._advice_on(other, seen)):
                return advice
            # The next step applies "only if that partition cannot be replaced either".
            if code == "CANNOT_REPLACE" and any(each["code"] == code for each in seen[other]["findings"]):
                return code, finding["steps"][1:]
        return None

    def _check(self, finding):
        """Steps after the first one are alternatives, such as for an owner who has no copy of a file."""
        first = finding["steps"][0]
        interferes = first["command"][:2] in (_DOWN, ["mhsm-fabric", "resume"])
        if interferes and not first["manual"] and self._is_rolling_out():
            raise WrongAdvice(f"an automatic step interferes with a restart or patch: {finding}")
        if first["discards_data"] and not self._may_discard:
            raise WrongAdvice(f"a way without loss exists, but the advice discards data: {finding}")
        machines = {None, *ALL} if self._site.has_machines else {None}
        if any(step["machine"] not in machines for step in finding["steps"]):
            raise WrongAdvice(f"the pool has no such machine: {finding}")

    def _is_healthy(self):
        status = self._status
        if any(each["effect"] != "NONE" or each["code"] in self._tasks for each in status["findings"]):
            return False
        if self._is_rolling_out():
            return False
        # The tolerance of a pool with an external store is unknown.
        has_members = len(status["store_members"]) == len(ALL)
        is_tolerant = status["failure_tolerance"] == 1 or not has_members
        return is_tolerant and all(row["fresh"] for row in status["partitions"])

    def _act(self, code, steps):
        step = steps[0]
        command = step["command"]
        if command == ["mhsm", "help", "recovery"]:
            self._site.recover(steps[1]["command"])
            return Ending.NEW_POOL
        if command == _DOWN:  # if it needs a decision, the person agrees
            self._run(step)
            self._run(steps[1])  # the next status could only say that the pool is stopped
            return None
        if command[:3] == _BACK_UP:  # the person chooses a directory
            return self._back_up(code, steps)
        if step["manual"] and self._tasks.get(code):
            return self._tasks[code](steps)
        if step["manual"]:
            return self._convene_officers(command)
        self._run(step)
        return None

    def _convene_officers(self, command):
        if command[2] == "download":
            self._site.use(*ACTIVATION)
        else:
            self._site.unlock(shlex.join(command))

    def _back_up(self, code, steps):
        shutil.rmtree(self._site.home / "DIRECTORY", ignore_errors=True)
        if code == "UNREADABLE_VERSIONS":  # the backup names them, and fails because it lacks them
            assert "lacks their material" in self._execute(steps[0]).stderr
        else:
            self._run(steps[0])
        if code == "CANNOT_REPLACE":
            return Ending.BACKUP
        return self._tasks[code](steps)

    def _run(self, step):
        done = self._execute(step)
        if done.returncode:  # on a busy machine, a lease can lapse between the status and the command
            advice = self._first_advice()
            if not advice or advice[1][0] != step:
                report_retry(f"{shlex.join(step['command'])} after the state had changed: {done.stderr!r}")
                self.actions.remove(step)
                return
            raise WrongAdvice(f"the step fails: {step}: {done.stdout}{done.stderr}")

    def _execute(self, step):
        site = self._site
        command = step["command"]
        line = shlex.join(command)
        if command[0] == "mhsm-fabric":
            assert step["machine"] == (0 if site.has_machines else None)
            return site.run_fabric(*command[1:])
        directory = site.operator if step["machine"] is None else site.directory(step["machine"])
        done = site.run(f"{line} --data-dir {directory}", codes=range(10))
        # A machine that has started reports a lost disk or a pool that does not serve yet with this code.
        if command[1] == "up" and done.returncode == UNREACHABLE and supervisor_process_id(directory):
            done.returncode = 0
        return done
