"""The command that the pytest-mhsm plugin runs."""

import click

from hsm_pool.testing.server import serve


@click.command(hidden=True)
def pytest_server() -> None:
    """Serve the pytest-mhsm plugin over standard input and output. The plugin runs this command itself."""
    serve()
