"""The architecture page leads from each part of the design to its code and its test."""

import re

from tests.support.running_pool import ROOT
from tests.support.tutorials import section


def test_each_part_links_to_code_and_tests_that_exist():
    page = (ROOT / "docs/concepts/architecture.md").read_text()
    table = section(page, "From design to code")
    rows = [line.split("|")[2:4] for line in table.splitlines() if "](" in line]
    assert set(re.findall(r"G\d", table)) == {f"G{number}" for number in range(1, 9)}
    for row in rows:
        code, tests = (re.findall(r"\]\(\.\./\.\./(.*?)\)", cell) for cell in row)
        assert code, row
        assert tests, row
        assert all((ROOT / path).is_file() and not path.startswith("tests/") for path in code), code
        assert all("\ndef test_" in (ROOT / path).read_text() for path in tests), tests


def test_the_page_names_every_rpc_of_the_enclave_interface():
    page = (ROOT / "docs/concepts/architecture.md").read_text()
    rpcs = re.findall(r"rpc (\w+)", (ROOT / "proto/mhsm/enclave/v1/enclave.proto").read_text())
    assert len(rpcs) == 8
    assert set(rpcs) <= set(re.findall(r"`(\w+)`", section(page, "The enclave interface")))
