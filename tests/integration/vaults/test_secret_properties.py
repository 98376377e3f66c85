"""Every declared property of a secret is stored, and can be set and read through every interface."""

from __future__ import annotations

import dataclasses
import inspect
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool import seed
from hsm_pool.cli.main import mhsm
from hsm_pool.client.pool import Pool
from hsm_pool.common.azure.secret_properties import PROPERTIES, Property, SecretProperties
from hsm_pool.console.clients import Clients
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.model import ObjectVersion, SecretPayload
from hsm_pool.partition.store import codec
from tests.integration.console import served
from tests.support.core_commands import MATERIAL, oid
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient
from tests.support.vault_client import VaultClient, whole_vault

VAULT = "properties"
SECRETS = f"vaults/{VAULT}/secrets"


@pytest.fixture(params=PROPERTIES, ids=lambda declared: declared.name)
def declared(request: pytest.FixtureRequest) -> Property:
    return request.param


@pytest.fixture(scope="module")
def rest(api_pool: InProcessPool) -> VaultClient:
    owner = RestClient(api_pool, name="owner")
    with api_pool.client("administrator") as administrator:
        administrator.create_vault(VAULT, administrators=[owner.principal, "client/application"])
    return VaultClient(owner, VAULT)


@pytest.fixture(scope="module")
def client(api_pool: InProcessPool, rest: VaultClient) -> Iterator[Pool]:
    del rest
    with api_pool.client() as application:
        yield application


def test_the_types_name_the_declared_properties() -> None:
    names = [declared.name for declared in PROPERTIES]
    assert [field.name for field in dataclasses.fields(SecretProperties)] == names
    for method in (Pool.set_secret, Pool.update_secret):
        assert set(names) <= set(inspect.signature(method).parameters)


def test_storage(declared: Property) -> None:
    payload = SecretPayload(SecretProperties(**{declared.name: "stored"}))
    version = ObjectVersion(oid(f"{VAULT}/secrets/a"), "0" * 32, payload, MATERIAL)
    assert codec.decode_version(codec.encode_version(version)) == version


def test_python_client_and_grpc(client: Pool, declared: Property) -> None:
    name, longest = f"{SECRETS}/grpc", "x" * declared.length_max
    assert declared.read(client.set_secret(name, "value", **{declared.name: longest})) == longest
    assert declared.read(client.update_secret(name, enabled=True)) == longest
    for value in ("new", ""):
        client.update_secret(name, **{declared.name: value})
        assert declared.read(client.get_secret(name).secret) == value
    with pytest.raises(InvalidField) as rejected:
        client.update_secret(name, **{declared.name: longest + "x"})
    assert rejected.value.metadata["field"] == declared.name


def test_rest(rest: VaultClient, client: Pool, declared: Property) -> None:
    path, field = "/secrets/rest", declared.rest_name
    assert rest("PUT", path, {"value": "value", field.upper(): "first"}).value[field] == "first"
    assert rest("PATCH", path, {field: None}).value[field] == "first"
    assert declared.read(client.get_secret(f"{SECRETS}/rest").secret) == "first"
    assert rest("PATCH", path, {field: "x" * (declared.length_max + 1)}).status == 400
    assert field not in rest("PATCH", path, {field: ""}).value


def test_resource_manager(api_pool: InProcessPool, declared: Property) -> None:
    administrator, field = RestClient(api_pool), declared.rest_name
    vault = "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/vaults/managed"

    def call(method: str, path: str, **properties: object) -> dict[str, str]:
        body = {"location": "eastus", "properties": properties}
        reply = administrator.call(method, path, body, version="2023-07-01", Host="management.azure.com")
        assert reply.status in {200, 201}, reply.value
        return reply.value["properties"]

    call("PUT", vault, **whole_vault(enableRbacAuthorization=True)["properties"])
    assert call("PUT", f"{vault}/secrets/a", value="value", **{field: "first"})[field] == "first"
    assert call("PUT", f"{vault}/secrets/a", value="value", **{field: "second"})[field] == "second"
    assert call("PATCH", f"{vault}/secrets/a", value="other")[field] == "second"


@pytest.mark.usefixtures("client")
def test_cli(api_pool: InProcessPool, declared: Property) -> None:
    def run(*words: str) -> str:
        target = ("cli", "--vault", VAULT, "--data-dir", str(api_pool.directory))
        result = CliRunner().invoke(mhsm, ["secret", *words, *target])
        assert result.exit_code == 0, result.output
        return result.stdout

    assert "  first\n" in run("set", "--value", "value", declared.option, "first")
    run("update", declared.option, "second")
    assert json.loads(run("get", "--json"))["secret"][declared.name] == "second"


def test_seed(api_pool: InProcessPool, client: Pool, declared: Property, tmp_path: Path) -> None:
    def apply(value: str) -> bool:
        secret = {"value": "value", declared.name: value}
        file = tmp_path / "seed.json"
        file.write_text(json.dumps({"vaults": {"seeded": {"secrets": {"a": secret}}}}))
        return seed.apply(api_pool, file).changed

    assert [apply("first"), apply("second"), apply("second")] == [True, True, False]
    assert declared.read(client.get_secret("vaults/seeded/secrets/a").secret) == "second"
    with pytest.raises(seed.InvalidSeed, match=declared.name):
        apply("x" * (declared.length_max + 1))


def test_console(api_pool: InProcessPool, client: Pool, declared: Property) -> None:
    name = f"{SECRETS}/console"
    with served.in_thread(Clients(api_pool.directory)) as link:
        console = served.Visitor(link)
        console.act(f"secret/create?vault={VAULT}", name="console", value="value", **{declared.name: "first"})
        assert f"{declared.label.capitalize()} first" in console.text(f"/{name}")
        version = client.get_secret(name).secret.name.rpartition("/")[2]
        edit = f"secret/edit?vault={VAULT}&name=console&version={version}"
        inputs = served.inputs_of(console.get(f"/actions/{edit}"))
        assert inputs[declared.name] == "first"
        console.act(edit, **{**inputs, declared.name: "second"})
    assert declared.read(client.get_secret(name).secret) == "second"
