"""Runs the ``mhsm-fabric`` command when the package is executed with ``python -m fabric_controller``."""

from fabric_controller.cli import main

if __name__ == "__main__":
    main()
