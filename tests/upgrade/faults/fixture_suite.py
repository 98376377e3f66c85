"""A user's tests of the pytest fixtures. Each runs in its own session, on the pool that is compared."""


def test_managed_hsm(managed_hsm):
    assert managed_hsm.credential_of("alice").get_token("https://managedhsm.azure.net/.default").token


def test_key_vault(managed_hsm, key_vault, key_vault_events):
    with managed_hsm.client() as pool:
        pool.set_secret(f"vaults/{key_vault.name}/secrets/db", b"one")
    key_vault_events.wait("SecretNewVersionCreated", "db")


def test_calls(managed_hsm, mhsm_calls):
    with managed_hsm.client() as pool:
        pool.get_key("keys/signer")
    assert "KeyGet" in mhsm_calls.operations()


def test_chaos(managed_hsm, managed_hsm_chaos):
    managed_hsm_chaos.pause(0)
    with managed_hsm.client() as pool:
        assert pool.sign("keys/dated", "ES256", bytes(32))


def test_controls(clean_managed_hsm, mhsm_seed, mhsm_clock, mhsm_faults):
    mhsm_seed({"vaults": {"shop": {"secrets": {"db": "one"}}}})
    mhsm_clock.advance("1d")
    mhsm_faults.add(status=503, count=1)
    with clean_managed_hsm.client() as pool:
        assert pool.get_secret("vaults/shop/secrets/db").value == b"one"
