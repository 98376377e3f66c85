"""G4: a replaced download, a share rotation and a verification, on an in-process pool."""

from __future__ import annotations

import pytest

from hsm_pool.errors import AlreadyActivated
from security_domain.errors import InvalidShare
from tests.support.rest_client import DOWNLOAD, UPLOAD, RestClient, download_body

pytestmark = pytest.mark.slow


def test_only_the_latest_officers_hold_shares(make_api_pool, officers, other_officers) -> None:
    pool = make_api_pool()
    rest, certificates = RestClient(pool), [officer.certificate_der for officer in officers]

    def rejection(*request) -> str:
        return rest.call(*request).value["error"]["message"]

    assert "no security domain was downloaded" in rejection("GET", f"{DOWNLOAD}/pending")
    assert "no security domain upload" in rejection("GET", f"{UPLOAD}/pending")
    assert "no transfer key" in rejection("POST", UPLOAD, {"value": "{}"})
    for holders in (officers, other_officers):
        assert rest.call("POST", DOWNLOAD, download_body(holders, 2)).status == 202
    assert "was replaced" in rejection("GET", f"{DOWNLOAD}/pending?generation=1")
    assert rest.call("GET", f"{DOWNLOAD}/pending?generation=2").status == 200
    pool.await_states(["SERVING"] * 3)

    with pool.client("administrator") as client:

        def submit(ceremony, holders):
            for officer in holders:
                ceremony = client.submit_share(0, ceremony.attempt_id, pool.submission(officer, ceremony))
            return ceremony

        with pytest.raises(AlreadyActivated):
            client.download_security_domain(certificates, 2)
        assert submit(client.rotate_shares(certificates, 2, 0), [*other_officers[:2], *officers]).complete
        verification = client.verify_security_domain(0)
        with pytest.raises(InvalidShare, match="no share for this key"):
            submit(verification, other_officers)
        assert submit(verification, officers[1:]).complete
