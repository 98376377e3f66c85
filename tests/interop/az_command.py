"""Runs az in the calling process, which must be az's own Python."""

import io
import json

from azure.cli.core import get_default_cli


class UnexpectedExit(AssertionError):
    """A command failed, or succeeded although it had to fail."""


def az(command, *arguments, fails=False):
    output = io.StringIO()
    cli = get_default_cli()
    try:
        code = cli.invoke([*command.split(), *arguments, "--output", "json"], out_file=output)
    except SystemExit as exited:
        code = exited.code
    if bool(code) != fails:
        raise UnexpectedExit(command)
    return json.loads(output.getvalue() or "null")
