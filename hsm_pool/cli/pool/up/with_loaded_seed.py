"""Runs ``mhsm up`` with a seed that the parent process has loaded, and has pickled to standard input.

Loading the seed again would compile its templates twice, and could give a different result.
"""

import pickle
import sys

from hsm_pool.cli import main

if __name__ == "__main__":
    main.mhsm.context_settings["obj"] = pickle.load(sys.stdin.buffer)  # noqa: S301
    main.main()
