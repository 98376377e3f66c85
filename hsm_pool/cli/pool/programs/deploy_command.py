"""mhsm deploy: deploy a Bicep file or an ARM template without az."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import click

from hsm_pool import limits
from hsm_pool.cli.common.exit_codes import INTERRUPTED, Failure
from hsm_pool.cli.common.home_paths import expand_home
from hsm_pool.cli.common.input_files import read_text
from hsm_pool.cli.common.options import EXISTING_FILE, directory_options
from hsm_pool.cli.common.output import format_count, report
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.cli.pool import cloud_options
from hsm_pool.cli.pool.programs import run_report
from hsm_pool.cloud.client import CloudClient
from hsm_pool.cloud.deploy import azd, deploying
from hsm_pool.cloud.deploy.template_files import TemplateFile


@click.command("deploy", context_settings={"allow_extra_args": True})
@click.argument("file", type=EXISTING_FILE)
@click.option(
    "--parameters",
    "-p",
    metavar="FILE|NAME=VALUE",
    multiple=True,
    help="A JSON or .bicepparam file, or one value; repeatable, and the last one wins. NAME=@FILE reads the "
    "value from a file, and NAME=@- from standard input. Write @@ for a value that starts with @.",
)
@click.option(
    "--azd",
    "is_azd",
    is_flag=True,
    help="Substitute variables and secretOrRandomPassword in JSON parameter files, as azd does. The default "
    "file for main.bicep is main.parameters.json.",
)
@click.option(
    "--resource-group",
    "-g",
    "group",
    metavar="NAME",
    help=f'The resource group, which is created if it is missing; by default "{deploying.DEFAULT_GROUP}".',
)
@click.option(
    "--location",
    "-l",
    metavar="NAME",
    default=deploying.DEFAULT_LOCATION,
    show_default=True,
    help="The location of a new resource group, or of a deployment at the subscription.",
)
@click.option("--name", "-n", metavar="NAME", help="The deployment's name. By default it is the file's name.")
@cloud_options.principal_option
@click.option(
    "--timeout",
    type=click.FloatRange(0.1, deploying.DEFAULT_SECONDS),
    default=deploying.DEFAULT_SECONDS,
    metavar="SECONDS",
    help="How long to wait for the deployment.",
)
@directory_options
def deploy(
    file: Path,
    parameters: tuple[str, ...],
    is_azd: bool,
    group: str | None,
    location: str,
    name: str | None,
    principal: str,
    timeout: float,
    data_dir: Path,
    as_json: bool,
) -> None:
    """Deploy a .bicep file, a .bicepparam file or a JSON template, and print its outputs.

    Bicep files need the program bicep on the PATH. See mhsm help deployments.
    """
    if click.get_current_context().args:  # click's own message would quote them, and they may be secret
        raise click.UsageError("only one FILE can be deployed; repeat --parameters for each parameter")
    if name is not None and not deploying.NAME.fullmatch(name):
        raise click.UsageError(f"--name must have 1 to 64 {deploying.NAME_RULE}")
    if group is not None and not deploying.GROUP_NAME.fullmatch(group):
        raise click.UsageError(f"--resource-group must have 1 to 90 {deploying.NAME_RULE}")
    template = TemplateFile.load(file, is_azd=is_azd)
    if group and template.targets_subscription:
        raise click.UsageError(f"--resource-group cannot be used, because {file} targets the subscription")
    default_file = file.with_suffix(".parameters.json")
    if is_azd and not (template.parameters or any(map(_is_file, parameters))) and default_file.is_file():
        template.add_file(default_file)
    for given in parameters:
        _add_parameters(template, given)
    if warning := azd.warning(template, "--azd"):
        warn(warning)
    group = "" if template.targets_subscription else group or deploying.DEFAULT_GROUP
    deployment = deploying.Deployment(template, name or deploying.default_name(file), group, location)
    connection, _ = cloud_options.running_gateway(data_dir)
    began_ms = time.time_ns() // 1_000_000
    if not as_json:
        target = f"the resource group {group}" if group else "the subscription"
        echo(f"deploying {file} to {target}", err=True)
    try:
        deployment = azd.prepare(deployment, connection, principal, warn)
        client = CloudClient.of_principal(connection, principal)
        state = deploying.deploy(client, deployment, None if as_json else _show_progress, timeout)
    except KeyboardInterrupt:
        raise Failure("interrupted: the deployment may continue", "", INTERRUPTED, definite=False) from None
    cloud_options.report_recorded_types(connection, began_ms)
    if lines := run_report.summarize_findings(connection, began_ms):
        echo(f"mhsm: {lines[0]}", *lines[1:], err=True)
    _report(state, as_json=as_json)


def _is_file(given: str) -> bool:
    name, equals, _ = given.partition("=")
    return not equals or "/" in name or given.startswith("@")


def _add_parameters(template: TemplateFile, given: str) -> None:
    name, _, value = given.partition("=")
    if _is_file(given):
        template.add_file(Path(expand_home(given.removeprefix("@"))))
        return
    if value.startswith("@@"):
        value = value[1:]
    elif value.startswith("@"):
        try:
            value = read_text(Path(expand_home(value[1:])), limits.TEMPLATE_VALUE_CHARACTERS_MAX)
        except OSError as error:  # the file's name may be a password
            message = f"the file for the parameter {name} cannot be read: {error.strerror}"
            raise Failure(message, "write @@ for a value that starts with @") from None
    template.add_text(name, value)


def _show_progress(resource_id: str, result: str) -> None:
    echo(f"  {result.lower():<9} {_short(resource_id)}", err=True)


def _short(resource_id: str) -> str:
    return resource_id.rpartition("/providers/")[2]


def _report(state: dict[str, Any], *, as_json: bool) -> None:
    outputs, resources = state["properties"].get("outputs") or {}, deploying.resource_ids(state)
    diagnostics = state["properties"].get("diagnostics") or []
    if not as_json:
        for warning in deploying.warnings(state):
            warn(warning)
        echo(f"deployed {format_count(len(resources), 'resource')}", err=True)
    if as_json or outputs:
        report(
            {
                "id": state["id"],
                "name": state["name"],
                "outputs": outputs,
                "resources": resources,
                "diagnostics": diagnostics,
            },
            as_json=as_json,
            text=[f"{name}: {_text(output)}" for name, output in outputs.items()],
        )


def _text(output: dict[str, Any]) -> str:
    if output["type"].lower().startswith("secure"):
        return "(secure)"
    value = output.get("value")
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
