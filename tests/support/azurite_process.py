"""Finds the Azurite process of a pool."""

from pathlib import Path


def azurite_of(issuer):
    threads = Path(f"/proc/{issuer}/task").glob("*/children")
    (child,) = (int(child) for file in threads for child in file.read_text().split())
    return child
