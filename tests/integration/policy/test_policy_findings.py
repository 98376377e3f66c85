"""An audit-only run lists the violations in every Managed HSM, and those from before a reset."""

import pytest

from hsm_pool import seed
from hsm_pool.cli.pool.programs.run_report import summarize_findings
from hsm_pool.testing import findings
from hsm_pool.testing.managed_hsm import ManagedHSM
from hsm_pool.testing.session import Session
from tests.support.second_hsm import SECOND, SecondHsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]


@pytest.mark.pool(count=2)
def test_summaries_cover_other_hsms_and_resets(tmp_path, officers):
    with ManagedHSM(tmp_path / "pool") as pool:
        connection = pool.connection
        seed.apply(pool, {"azure_policy": "landing-zone-audit"})
        session = Session()
        session.start(shared=pool.directory)
        with pool.client() as client:
            client.create_key("early", key_type=2, curve=1)
        pool.administrator.reset()

        hsm = SecondHsm(pool)
        hsm.put(initialAdminObjectIds=[hsm.alice.client_id, hsm.owner.client_id])
        assert findings.of_other_hsms(connection, 0) == []
        hsm.activate(officers)
        assert hsm.owner.call("POST", f"{SECOND}/keys/late/create", {"kty": "EC-HSM"}).status == 200

        run_summary = summarize_findings(connection, 0)
        session.stop("test")
        for lines in (run_summary, findings.summary(session.findings)):
            assert "wrote key early" in "".join(lines)
            assert "secondhsm: wrote key late" in "".join(lines)

        hsm.complete("DELETE", hsm.url)
        assert "secondhsm is deleted" in summarize_findings(connection, 0)[-1]
