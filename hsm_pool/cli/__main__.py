"""Runs the ``mhsm`` command when the package is executed with ``python -m hsm_pool.cli``."""

from hsm_pool.cli.main import main

main()
