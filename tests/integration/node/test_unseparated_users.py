"""A pool whose processes have run as separate users also works without them."""

from __future__ import annotations

import os

import pytest

from tests.integration.status import sites

pytestmark = [
    pytest.mark.slow,
    pytest.mark.pool,
    pytest.mark.full,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root separates the users"),
]


def test_the_controller_works_after_the_separation_is_disabled(tmp_path):
    with sites.prepared(tmp_path, sites.OneMachine, attended=False) as site:
        site.up(options="--disable-hardening separate-users")
        done = site.run_fabric("restart", "0")
        assert done.returncode == 0, done.stderr
