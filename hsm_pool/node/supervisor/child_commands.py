"""Defines the command line, user and log directory of the supervisor's children. It starts none of them."""

from __future__ import annotations

from functools import partial

from hsm_pool.common import logs
from hsm_pool.common.held_faults import must_stay_dead
from hsm_pool.common.process import interpreter
from hsm_pool.data_directory import node_settings
from hsm_pool.data_directory.pool_files import node_directory
from hsm_pool.identity.issuer_key_cache import KeyCache
from hsm_pool.node.process_control.processes import Child, RunAs
from hsm_pool.node.process_control.sandbox import NoSandbox, wrap_in_sandbox
from hsm_pool.node.supervisor.agent_process import AgentProcess
from hsm_pool.node.supervisor.controller_process import ControllerProcess
from hsm_pool.node.supervisor.preparation import PreparedPool

_BACKOFF_SECONDS = (0.1, 5.0)

_log = logs.ProblemLogger()


def create_agent(pool: PreparedPool, index: int) -> AgentProcess:
    file = node_settings.agent_file(pool.directory, index)
    command = interpreter.module_command("hsm_pool.node", "--settings", str(file))
    if users := pool.users:
        command += ["--partition-user", str(users.partition), "--store-user", str(users.store_member)]
    node = node_directory(pool.directory, index)
    child = Child(
        f"node-agent-{index}",
        command,
        node / "logs",
        _BACKOFF_SECONDS,
        pipe_output=True,
        run_as=users.agent_runs_as if users else None,
        rest_socket=pool.shared_port.descriptor(index) if pool.shared_port else None,
        is_held=partial(must_stay_dead, pool.directory, "node_agent", index),
    )
    return AgentProcess(index, node, child)


def create_controller(pool: PreparedPool) -> ControllerProcess | None:
    """Test whether the controller's sandbox works. Of three machines, only the first has a controller."""
    if 0 not in pool.indexes:
        return None
    directory = pool.directory / "fabric"
    settings_file = str(directory / "fabric.json")
    command = interpreter.module_command("fabric_controller", "serve", "--settings", settings_file)
    run_as = RunAs(pool.users.fabric_controller) if pool.users else None
    why = ""
    try:
        command = wrap_in_sandbox(command, directory, run_as)
    except NoSandbox as reason:
        why = str(reason)
        _log.warning("the controller has no sandbox", reason=why)
    child = Child(
        "fabric-controller",
        command,
        directory,
        _BACKOFF_SECONDS,
        pipe_output=not why,
        run_as=run_as,
        is_held=partial(must_stay_dead, pool.directory, "fabric_controller"),
    )
    return ControllerProcess(child, why, resolves_names=len(pool.indexes) == 1)


def create_cloud_process(pool: PreparedPool) -> Child | None:
    if pool.issuer is None:
        return None
    file = pool.issuer.settings_file
    command = interpreter.module_command("hsm_pool.cloud.process.server", "--settings", str(file))
    for partition in pool.endpoints():
        if partition["token_endpoint"]:
            command += ["--partition", partition["token_endpoint"]]
    for partition in sorted(pool.endpoints(), key=lambda entry: entry["index"] not in pool.indexes):
        if partition["rest_endpoint"]:  # this machine's partition first
            command += ["--rest", partition["rest_endpoint"]]
    if rest := pool.partitions[0].rest:
        command += ["--pool-url", pool.url(rest)]
    if pool.cloud:
        command += ["--cloud", "--testing"] if pool.partitions[0].testing else ["--cloud"]
    if pool.cloud or pool.cloud_settings.hosted:
        first_pool = pool.directory.parent.parent if pool.cloud_settings.hosted else pool.directory
        command += [f"--first-pool={first_pool}", f"--hsm-name={pool.cloud_settings.hsm_name}"]
    run_as = RunAs(pool.users.token_issuer) if pool.users else None
    return Child(
        "token-issuer",
        command,
        file.parent,
        _BACKOFF_SECONDS,
        run_as=run_as,
        variables=pool.issuer.variables,
        is_held=partial(must_stay_dead, pool.directory, "token_issuer"),
    )


def create_key_fetcher(pool: PreparedPool) -> Child | None:
    """Create the child that fetches an external token issuer's public keys for the partitions."""
    if not pool.key_fetcher_command:
        return None
    directory = KeyCache(pool.directory).directory
    run_as = RunAs(pool.users.token_issuer) if pool.users else None
    return Child("key-fetcher", pool.key_fetcher_command, directory, _BACKOFF_SECONDS, run_as=run_as)
