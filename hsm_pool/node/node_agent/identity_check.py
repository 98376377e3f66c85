"""Parses a node's keys and certificates in a short-lived child, as a user that can read some of them."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from pathlib import Path

from hsm_pool.common.process import interpreter


def command(node: Path, files: Iterable[str]) -> list[str]:
    """Return a command that prints what is wrong with the first invalid file, or nothing."""
    return interpreter.module_command(__name__, str(node), *files)


def describe_invalid_file(node: Path, files: Iterable[str]) -> str:
    from hsm_pool.node.files import identity_files  # the node agent does not need cryptography

    directory = node.parent.parent
    # The files of an external etcd cluster have other names and CAs.
    own = [path for path in map(Path, files) if path.is_relative_to(node)]
    for path, error in identity_files.errors_among(directory, own).items():
        return f"{path.relative_to(directory)} is invalid: {error}"
    return ""


if __name__ == "__main__":
    print(describe_invalid_file(Path(sys.argv[1]), sys.argv[2:]))
