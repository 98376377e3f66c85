"""Starts, restarts and stops the supervisor's children."""

from __future__ import annotations

import os
import selectors
import time
from collections.abc import Sequence
from contextlib import suppress

from hsm_pool import limits
from hsm_pool.client.waiting import wait_until
from hsm_pool.common import logs
from hsm_pool.common.held_faults import must_stay_dead
from hsm_pool.limits import KEY_SET_CHECK_SECONDS
from hsm_pool.node.etcd import store_member
from hsm_pool.node.files import damage
from hsm_pool.node.forking.idle_forks import IdleFork
from hsm_pool.node.process_control import users as users_module
from hsm_pool.node.process_control.bind_mounts import PathNotReachable, refresh_mounts
from hsm_pool.node.process_control.processes import Child, SignalPipe, is_running, next_wait_seconds
from hsm_pool.node.supervisor import child_commands
from hsm_pool.node.supervisor.agent_process import AgentProcess
from hsm_pool.node.supervisor.controller_process import ControllerProcess
from hsm_pool.node.supervisor.preparation import PreparedPool
from hsm_pool.node.supervisor.shared_port import CHECK_SECONDS
from hsm_pool.node.supervisor.start_order import StartOrder

_STOP_SECONDS = 15.0
_KILL_SECONDS = 5.0
_KILL_POLL_SECONDS = 0.02
_READ_BYTES = 64 * 1024

_log = logs.ProblemLogger()


class PoolProcesses:
    """A pool's processes on this machine. Use it on the main thread only.

    The node agents and the controller form the region, which can be stopped while the cloud keeps running.
    """

    def __init__(self, pool: PreparedPool, signals: SignalPipe, *, region_stopped: bool) -> None:
        self._pool = pool
        self.agents = [child_commands.create_agent(pool, index) for index in pool.indexes]
        self.controller: ControllerProcess | None = None
        self.cloud_process = child_commands.create_cloud_process(pool)
        self._key_fetcher = child_commands.create_key_fetcher(pool)
        self.region_stopped = region_stopped
        self._start_order = StartOrder()
        self._signals = signals
        self._selector = selectors.DefaultSelector()
        self._selector.register(signals.reader, selectors.EVENT_READ)

    def start(self, idle_forks: Sequence[IdleFork]) -> None:
        """Start all children, except the fabric controller and node agents that must wait."""
        self._assign_idle_forks(idle_forks)
        self._order_agents()
        for child in self._children():
            if child.due():
                self._start(child)
        # This is slow, so it runs while the other children are starting.
        self.controller = child_commands.create_controller(self._pool)

    def supervise(self) -> bool:
        """Reap the children that have exited, and start those that are due. Return whether any changed."""
        if self.controller:
            self.controller.renew_sandbox()
        changed = False
        for child in self._children():
            # Poll only once: a child that exits just after this is cleaned up in the next iteration.
            ended = child.process is not None and child.process.poll() is not None
            if ended:
                self._forget(child)
            changed = child.settle() or changed
            child.rotate_log_if_full()
            if ended and child.reap():
                changed = True
                _log.warning("exited", name=child.name)
            if child.due():
                self._start(child)
                changed = True
        self._start_order.poll()
        return changed

    def wait(self) -> bool:
        """Wait for a signal, an agent's report or the next start. Return whether a report arrived."""
        shared_port = self._pool.shared_port
        longest = self._start_order.wait_seconds(CHECK_SECONDS if shared_port else KEY_SET_CHECK_SECONDS)
        reported = False
        for key, _ in self._selector.select(next_wait_seconds(self._children(), longest)):
            if key.fd == self._signals.reader:
                self._signals.drain()
            elif self._read(key.fd, key.data):
                reported = True
        if shared_port:
            shared_port.poll([agent.report.process_ids.get("partition") for agent in self.agents])
            for agent in filter(self._partition_stays_dead, self.agents):
                shared_port.stop_listening(agent.index)  # its connections would wait in vain for a restart
        return reported

    def _partition_stays_dead(self, agent: AgentProcess) -> bool:
        if agent.report.process_ids.get("partition"):
            return False
        return agent.child.is_held() or must_stay_dead(self._pool.directory, "partition", agent.index)

    def stop(self) -> None:
        children = self._children()
        if self._pool.cloud:
            children += self._pool.cloud.stopping_children()
        for child in children:
            if child.process:
                child.process.terminate()
        for child in children:
            child.stop(_STOP_SECONDS)

    def kill_region(self) -> None:
        self.region_stopped = True
        descendants = [self.controller.process_id] if self.controller else []
        for agent in self.agents:
            descendants += agent.report.process_ids.values()
        for child in self._region_children():
            child.kill()
            self._forget(child)
            child.process = None
            child.failures = 0
            child.start_at = time.monotonic()
        wait_until(
            lambda: not any(map(is_running, filter(None, descendants))), _KILL_SECONDS, _KILL_POLL_SECONDS
        )
        if self._pool.shared_port:
            for index in self._pool.indexes:
                self._pool.shared_port.stop_listening(index)

    def resume_region(self) -> None:
        self.region_stopped = False
        self._order_agents()

    def _assign_idle_forks(self, idle_forks: Sequence[IdleFork]) -> None:
        """The controller never gets an idle fork, because it must share no memory with a partition (G5)."""
        children = [] if self.region_stopped else [agent.child for agent in self.agents]
        if self.cloud_process:
            children.append(self.cloud_process)
        for child, idle_fork in zip(children, idle_forks, strict=False):
            child.idle_fork = idle_fork
        for idle_fork in idle_forks[len(children) :]:
            idle_fork.discard()

    def _order_agents(self) -> None:
        if self._pool.partitions[0].store.member_peer_urls:
            self._start_order = StartOrder((agent.directory / "store", agent.child) for agent in self.agents)

    def _region_children(self) -> list[Child]:
        children = [agent.child for agent in self.agents]
        if self.controller:
            children.append(self.controller.child)
        return children

    def _children(self) -> list[Child]:
        children = [] if self.region_stopped else self._region_children()
        children += filter(None, (self.cloud_process, self._key_fetcher))
        if self._pool.cloud:
            children += self._pool.cloud.children()
        return children

    def _agent_of(self, child: Child) -> AgentProcess | None:
        return next((agent for agent in self.agents if agent.child is child), None)

    def _start(self, child: Child) -> None:
        if needed := self._damaged_files_of(child):
            _log.warning("cannot start process", name=child.name, reason=damage.describe(needed))
            child.skip_start()
            return
        if child.started_at:
            self._prepare_restart(child)
        if self.controller and child is self.controller.child:
            self.controller.start()
            return
        child.start()
        if child.process and child.process.stdout:
            os.set_blocking(child.process.stdout.fileno(), False)
            self._selector.register(child.process.stdout, selectors.EVENT_READ, data=self._agent_of(child))

    def _damaged_files_of(self, child: Child) -> list[damage.Damage]:
        """Return the files without which a child must not start, because it might use defaults instead."""
        if agent := self._agent_of(child):
            prefix = f"nodes/{agent.index}/"
        elif child is self.cloud_process:
            prefix = "token-issuer/"
        else:
            return []
        found = self._pool.damage_at_start
        if child.started_at:
            found = damage.find(self._pool.directory, self._pool.settings, prefix)
        return [each for each in found if each.stops and each.name.startswith(prefix)]

    def _prepare_restart(self, child: Child) -> None:
        """Handle directories that were lost or replaced while the pool was running."""
        if agent := self._agent_of(child):
            with suppress(OSError):  # the start then fails, logs the missing file and is retried
                users_module.recreate_log_directory(agent.directory, self._pool.users)
        try:
            refresh_mounts()
        except (PathNotReachable, OSError) as error:  # being replaced; the next start retries
            _log.warning("a path is not accessible to other users", name=child.name, path=str(error))

    def _forget(self, child: Child) -> None:
        if child.process and child.process.stdout:
            descriptor = child.process.stdout.fileno()
            if descriptor in self._selector.get_map():
                self._selector.unregister(descriptor)
            child.process.stdout.close()
        if agent := self._agent_of(child):
            agent.note_exit()
        elif self.controller and child is self.controller.child:
            self.controller.note_exit()

    def _read(self, descriptor: int, agent: AgentProcess) -> bool:
        try:
            output = os.read(descriptor, _READ_BYTES)
        except BlockingIOError:
            return False
        if not output:
            self._selector.unregister(descriptor)
            return False
        if len(self.agents) < limits.PARTITIONS:
            store_member.mark_identity_used(agent.directory)
        return agent.receive(output)
