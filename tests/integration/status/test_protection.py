"""``mhsm status`` shows what protects a pool."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from hsm_pool.cli import main
from hsm_pool.data_directory.purge_protection import request_purge_protection
from security_domain.officers import common_name, parse_officer

pytestmark = pytest.mark.slow


def test_the_status_shows_the_officers_the_quorum_and_purge_protection(api_pool, officers):
    def status(*options):
        return (
            CliRunner().invoke(main.mhsm, ["status", "--data-dir", str(api_pool.directory), *options]).stdout
        )

    certificates = [officer.certificate_der for officer in officers]
    names = list(map(common_name, certificates))
    assert f"officers: {', '.join(names)}\nquorum: 2 of 3\npurge protection: off\n" in status()

    request_purge_protection(api_pool.directory)
    document = json.loads(status("--json"))
    assert (document["quorum"], document["purge_protection"]) == (2, True)
    assert document["officers"] == [
        {"name": name, "thumbprint": parse_officer(der).thumbprint}
        for name, der in zip(names, certificates, strict=True)
    ]
