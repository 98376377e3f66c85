"""The pytest plugin. The distribution pytest-mhsm ships this package under the name ``pytest_mhsm``.

It therefore uses relative imports, only pytest and the standard library of Python 3.10, and nothing that
macOS or Windows lack. ``hooks`` has the options and fixtures, and ``running`` ties a pool to the pytest run.
``launcher``, ``remote``, ``channel``, ``values`` and ``records`` reach a simulator in another process.
``image`` and ``host_files`` run that process in a container.
"""


class SimulatorError(RuntimeError):
    """The simulator's process raised an exception, or could not be reached."""
