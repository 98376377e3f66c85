"""A pool whose processes have run as separate users also works without them."""

from __future__ import annotations

import pytest

from tests.integration.status import sites
from tests.support.kernel import needs_root

pytestmark = [pytest.mark.slow, pytest.mark.pool, pytest.mark.full, needs_root]


def test_the_controller_works_after_the_separation_is_disabled(tmp_path):
    with sites.prepared(tmp_path, sites.OneMachine, attended=False) as site:
        site.up(options="--disable-hardening separate-users")
        done = site.run_fabric("restart", "0")
        assert done.returncode == 0, done.stderr
