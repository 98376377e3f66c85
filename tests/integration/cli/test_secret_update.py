"""mhsm secret update distinguishes an empty option from a missing one."""

from click.testing import CliRunner

from hsm_pool.cli.main import mhsm


def test_an_empty_content_type_clears_the_stored_one(api_pool):
    with api_pool.client("administrator") as administrator:
        administrator.create_vault("kv1", administrators=["client/application"])
    command = ["secret", "update", "token", "--vault", "kv1", "--data-dir", str(api_pool.directory)]
    with api_pool.client() as client:
        client.set_secret("vaults/kv1/secrets/token", b"value", content_type="text/plain")
        assert "nothing to change" in CliRunner().invoke(mhsm, command).stderr
        assert CliRunner().invoke(mhsm, [*command, "--content-type", ""]).exit_code == 0
        assert client.get_secret("vaults/kv1/secrets/token").secret.content_type == ""
