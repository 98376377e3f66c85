"""A reset of a testing pool also resets Resource Manager's documents."""

from __future__ import annotations

import json
import socket
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resets import Resets
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.tenant.principals import Caller
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient, token_of
from tests.support.running_pool import TestOfficer

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]

OWNER = Caller(str(uuid.uuid4()), is_owner=True)


class CountedPool(FirstPool):
    requests = 0

    def forward(self, request: Request) -> Response:
        self.requests += 1
        return super().forward(request)


class CloudProcess:
    """The documents of a cloud process, whose caller has no role in the pool."""

    def __init__(self, directory: Path, pool: InProcessPool, url: str = "") -> None:
        self.documents = DocumentStore(directory / "documents.db", bytes(32))
        self.pool = CountedPool(url or pool.connection.rest.url, pool.connection.client_ca_file)
        token = token_of(pool, "without-roles")["access_token"]
        self.resets = Resets(self.documents, self.pool, lambda: token)

    def close(self) -> None:
        self.documents.close()

    def put(self, name: str) -> None:
        self._change(lambda: self.documents.put(f"/all/{name}", "kind", {"name": name}, [name]))

    def delete(self, name: str) -> None:
        self._change(lambda: self.documents.delete(f"/all/{name}"))

    def names(self) -> list[str]:
        def handle() -> Response:
            return Response(200, {"names": [found["name"] for found in self.documents.below("/all")]})

        return self.resets.serve(Request("GET", "/"), handle).result()["names"]

    def signs_in(self, name: str) -> bool:
        return self.resets.read(lambda: Response(200 if self.documents.find(name) else 401)).is_success

    def baseline(self, method: str, caller: Caller = OWNER, body: bytes = b"") -> None:
        request = Request(method, "/_mhsm/baseline", body=body)
        self.resets.serve(request, lambda: self.resets.change_baseline(request, caller))

    def _change(self, change: Callable[[], None]) -> None:
        self.resets.serve(Request("PUT", "/"), lambda: change() or Response(200))


@pytest.fixture(scope="module")
def pool(make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]) -> InProcessPool:
    testing_pool = make_api_pool(testing=True)
    testing_pool.activate(officers, 2)
    return testing_pool


@pytest.fixture(scope="module")
def administrator(pool: InProcessPool) -> Iterator[Pool]:
    with pool.client("administrator", timeout_seconds=60) as client:
        yield client


@pytest.fixture
def cloud(pool: InProcessPool, tmp_path: Path) -> Iterator[CloudProcess]:
    with closing(CloudProcess(tmp_path, pool)) as opened:
        yield opened


def test_the_first_request_after_a_reset_sees_no_documents(
    pool: InProcessPool, administrator: Pool, cloud: CloudProcess
) -> None:
    cloud.put("a")
    assert (cloud.names(), cloud.signs_in("a")) == (["a"], True)
    administrator.reset()
    assert cloud.names() == []
    cloud.put("a")
    assert RestClient(pool).call("POST", "/_mhsm/reset", version="").status == 200
    assert not cloud.signs_in("a")


def test_an_earlier_reset_does_not_undo_a_write(administrator: Pool, cloud: CloudProcess) -> None:
    request_id = str(uuid.uuid4())
    administrator.reset(request_id)
    cloud.put("a")
    administrator.reset(request_id)
    assert cloud.names() == ["a"]


def test_a_fault_does_not_hide_a_reset(administrator: Pool, cloud: CloudProcess) -> None:
    cloud.put("a")
    administrator.reset()
    administrator.add_fault(status=500)
    assert cloud.names() == []
    administrator.clear_faults()


def test_a_restarted_cloud_process_applies_only_new_resets(
    pool: InProcessPool, administrator: Pool, cloud: CloudProcess, tmp_path: Path
) -> None:
    administrator.reset()
    cloud.put("a")
    cloud.close()
    with closing(CloudProcess(tmp_path, pool)) as restarted:
        assert restarted.names() == ["a"]
    administrator.reset()
    with closing(CloudProcess(tmp_path, pool)) as restarted:
        assert restarted.names() == []


def test_a_reset_restores_the_baseline(administrator: Pool, cloud: CloudProcess) -> None:
    cloud.put("stale")
    administrator.reset()
    cloud.put("seeded")
    cloud.baseline("POST")
    cloud.put("later")
    administrator.reset()
    assert cloud.names() == ["seeded"]
    for restored in (cloud.names, lambda: cloud.signs_in("seeded")):
        cloud.delete("seeded")
        administrator.reset()
        assert restored()
    cloud.baseline("DELETE")
    assert cloud.names() == ["seeded"]
    administrator.reset()
    assert cloud.names() == []


def test_resources_are_added_to_the_baseline_by_id(administrator: Pool, cloud: CloudProcess) -> None:
    sites = "/subscription/resourcegroups/g/providers/microsoft.web/sites"
    identity = "a/providers/microsoft.managedidentity/identities/default"

    def saved(name: str, *, replace: bool) -> list[str]:
        for key in ("a", identity, "a/slots/test", "b"):
            cloud.documents.put(f"{sites}/{key}", "kind", {"name": key}, [key])
        resource = f"/subscriptions/s/resourceGroups/G/providers/Microsoft.Web/sites/{name}"
        cloud.baseline("POST", body=json.dumps({"resources": [resource], "replace": replace}).encode())
        administrator.reset()
        cloud.names()
        return [found["name"] for found in cloud.documents.below(sites) if cloud.signs_in(found["name"])]

    cloud.put("applies-earlier-resets")
    assert saved("a", replace=False) == ["a", identity]
    assert saved("b", replace=False) == ["a", identity, "b"]
    assert saved("b", replace=True) == ["b"]


@pytest.mark.parametrize(
    ("method", "caller", "body", "code"),
    [
        ("POST", Caller(str(uuid.uuid4()), name="reader"), b"", "AuthorizationFailed"),
        ("PUT", OWNER, b"", "MethodNotAllowed"),
        ("POST", OWNER, b'{"replace": false}', "BadRequest"),
    ],
)
def test_invalid_baseline_requests(
    cloud: CloudProcess, method: str, caller: Caller, body: bytes, code: str
) -> None:
    cloud.put("a")
    with pytest.raises(ApiError) as raised:
        cloud.baseline(method, caller, body)
    assert (raised.value.code, cloud.documents.has_baseline()) == (code, False)


def test_the_pool_is_not_asked_if_a_reset_cannot_matter(cloud: CloudProcess) -> None:
    assert (cloud.names(), cloud.pool.requests) == ([], 0)
    cloud.put("a")
    before = cloud.pool.requests
    assert (cloud.signs_in("development"), cloud.pool.requests) == (False, before)


def test_documents_are_read_only_while_the_pool_is_down(
    pool: InProcessPool, cloud: CloudProcess, tmp_path: Path
) -> None:
    cloud.put("a")
    cloud.close()
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        with closing(
            CloudProcess(tmp_path, pool, f"https://127.0.0.1:{refusing.getsockname()[1]}")
        ) as cut_off:
            for change in (lambda: cut_off.put("b"), lambda: cut_off.delete("a")):
                with pytest.raises(ApiError, match="stopped or locked"):
                    change()
            cut_off.delete("missing")  # as the deletion of a resource that is stored elsewhere does
            assert (cut_off.names(), cut_off.signs_in("a")) == (["a"], True)


def test_documents_can_be_written_before_activation(
    make_api_pool: Callable[..., InProcessPool], tmp_path: Path
) -> None:
    with closing(CloudProcess(tmp_path, make_api_pool(testing=True))) as cloud:
        cloud.put("a")
        assert cloud.names() == ["a"]


def test_another_pool_has_no_baseline(cloud: CloudProcess) -> None:
    cloud.resets = Resets(cloud.documents, None, lambda: pytest.fail("a token was requested"))
    cloud.put("a")
    assert (cloud.names(), cloud.signs_in("a")) == (["a"], True)
    with pytest.raises(ApiError, match="--testing"):
        cloud.baseline("POST")
