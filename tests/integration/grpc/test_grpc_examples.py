"""The Python, Node, Go and Java examples on a real pool; needs "scripts/setup grpc"."""

from __future__ import annotations

import itertools
import json
import re
import shlex
import shutil
import subprocess
from contextlib import closing
from datetime import datetime
from pathlib import Path

import pytest

from hsm_pool.client.waiting import attempts
from tests.support.fabric_access import Fabric, mhsm_fabric
from tests.support.gateway_client import GatewayClient
from tests.support.grpc_examples import (
    COMMANDS,
    build,
    documented,
    drain_and_kill,
    section,
    shell,
    sign_and_verify,
    traffic,
)
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.needs("grpc"), pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

LANGUAGES = list(COMMANDS)
PROGRAMS = Path(__file__).with_name("grpc_programs")
LARGE_REQUESTS = {
    "go": "cp large_request_test.go go && go -C go test -vet=off -count=1",
    "java": "export CLASSPATH=java/target/client.jar:. && javac -d . *.java && java example.LargeRequest",
}
NO_RETRIES = "Turn retries off for a test"
CHANNEL_SETTINGS = {
    "python": ("grpcio", "python/client.py", "list(options.items())", "[*options.items(), {}]"),
    "node": ("grpc-js", "node/client.js", "credentials, options);", "credentials, {{...options, {}}});"),
    "go": ("grpc-go", "go/connect.go", "grpc.WithNoProxy(),", "grpc.WithNoProxy(), {},"),
    "java": ("grpc-java", "java/src/main/java/example/Channels.java", ".keepAliveTime(", "{}.keepAliveTime("),
}
"""Each example's library and file, and a replacement that adds a setting to its channel."""


@pytest.fixture(scope="module")
def examples(tmp_path_factory):
    return build(tmp_path_factory.mktemp("examples"), LANGUAGES)


@pytest.fixture(scope="module")
def exported(tmp_path_factory):
    return tmp_path_factory.mktemp("exported")


@pytest.fixture(scope="module")
def patchable(make_pool, officers, exported, tmp_path_factory):
    """An active pool whose firmware repository has version 1."""
    directory = tmp_path_factory.mktemp("firmware")
    repository, keys, image = (str(directory / name) for name in ("repository", "keys", "1.zip"))
    mhsm("firmware", "new-repository", "--output", repository, "--keys-output", keys)
    mhsm("firmware", "build", "--version", "1", "--security-version", "1", "--output", image)
    mhsm("firmware", "publish", "--repository", repository, "--image", image, "--keys", keys)
    one_port = (f"--grpc-port={reserved_ports(1)[0]}", f"--export-ca={exported}")
    pool = make_pool(attended=True, options=("--testing", "--firmware-repository", repository, *one_port))
    pool.activate(officers, 2)
    return pool


@pytest.mark.parametrize("language", LANGUAGES)
def test_openssl_verifies_the_signature(examples, patchable, language):
    sign_and_verify(patchable, examples, language)


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_bearer_token_works_on_the_single_port(examples, patchable, exported, language):
    printed = shell(
        shlex.join([*COMMANDS[language], str(exported), "sign", f"{language}-token", "letter.txt"]),
        examples,
        MHSM_GRPC_TARGET=json.loads((exported / "mhsm-grpc.json").read_text())["token_target"],
        MHSM_TOKEN=GatewayClient(patchable.directory).token("https://managedhsm.azure.net"),
    )
    assert printed.startswith(f"signed with keys/{language}-token/")
    assert printed.endswith("NOT_FOUND: KEY_NOT_FOUND\n")


@pytest.mark.parametrize("language", LARGE_REQUESTS)
def test_a_request_above_the_default_retry_buffer_is_retried(examples, patchable, language):
    shutil.copytree(PROGRAMS, examples, dirs_exist_ok=True)
    data = str(patchable.directory)
    mhsm("key", "create", f"large-{language}", "--type=oct", "--size=256", "--data-dir", data)
    mhsm("fault", "add", "--status=503", "--count=1", "--operation=Encrypt", "--data-dir", data)
    shell(LARGE_REQUESTS[language], examples, data=data)


def test_the_go_function_of_the_guide_connects_and_retries(examples, patchable):
    shutil.copytree(PROGRAMS / "dial", examples / "go/dial")
    (examples / "go/dial/dial.go").write_text(*documented("Go", "go"))
    data = str(patchable.directory)
    mhsm("fault", "add", "--status=503", "--count=2", "--operation=GetRandomBytes", "--data-dir", data)
    shell("go -C go test -vet=off -count=1 ./dial", examples, data=data)


@pytest.mark.parametrize("language", LANGUAGES)
def test_the_documented_setting_turns_retries_off(examples, patchable, language, tmp_path):
    library, file, old, new = CHANNEL_SETTINGS[language]
    (setting,) = re.findall(rf"^\| {library} \| `([^`]+)`", section(NO_RETRIES), re.MULTILINE)
    shutil.copytree(examples, tmp_path, dirs_exist_ok=True, symlinks=True)
    source = (tmp_path / file).read_text()
    assert source.count(old) == 1
    (tmp_path / file).write_text(source.replace(old, new.format(setting)))
    if language in {"go", "java"}:
        shell(documented(language.title())[-2].splitlines()[-1], tmp_path)
    data = str(patchable.directory)
    shell(*documented(NO_RETRIES), tmp_path, MHSM_DATA_DIR=data)
    command = [*COMMANDS[language], data, "sign", f"once-{language}", "letter.txt"]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert "UNAVAILABLE: FAULT_INJECTED" in ended.stderr


def sign_with_fault(examples, pool, language, key, **fault):
    """Sign with an example. Return its result, and the time of each request that met the fault."""
    pool.await_states(["SERVING"] * 3)
    data = str(pool.directory)
    query = ("audit", "query", "--json", "--operation=DrawFault", "--partition=0", "--data-dir", data)
    earlier = set(mhsm(*query).stdout.splitlines())
    with pool.client("administrator") as administrator:
        administrator.add_fault(operations="KeySign", name=key, count=100, **fault)
        command = [*COMMANDS[language], data, "sign", key, "letter.txt"]
        ended = subprocess.run(
            command, cwd=examples, capture_output=True, text=True, timeout=120, check=False
        )
        administrator.clear_faults()
    records = map(json.loads, set(mhsm(*query).stdout.splitlines()) - earlier)
    return ended, sorted(datetime.fromisoformat(record["time"]).timestamp() for record in records)


@pytest.mark.parametrize("language", LANGUAGES)
def test_each_retry_waits_for_the_delay_of_an_overloaded_pool(examples, patchable, language):
    key = f"overloaded-{language}"
    ended, times = sign_with_fault(examples, patchable, language, key, status=429, retry_after_seconds=1)
    assert "RESOURCE_EXHAUSTED: OVERLOADED" in ended.stderr
    assert len(times) == (20 if language == "node" else 5)
    assert min(later - earlier for earlier, later in itertools.pairwise(times)) > 0.7


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_slow_call_is_sent_only_once(examples, patchable, language):
    ended, times = sign_with_fault(examples, patchable, language, f"slow-{language}", latency="2s")
    assert ended.returncode == 0, ended.stderr
    assert len(times) == 1


@pytest.mark.sampled("language", "paused")
@pytest.mark.parametrize("language", LANGUAGES)
@pytest.mark.parametrize("paused", range(3))
def test_a_paused_partition_does_not_stop_the_signatures(examples, patchable, language, paused):
    """With ``service_config``, all workers would wait for the keepalive, which takes 2 to 12 s."""
    key = f"paused-{language}-{paused}"
    patchable.await_states(["SERVING"] * 3)
    with patchable.client() as client:
        client.create_key(key, key_type="EC", curve="P-256")
    command = [*COMMANDS[language], patchable.directory, "load", key]
    with subprocess.Popen(command, cwd=examples, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as example:

        def counts():
            example.stdin.write(b"\n")
            example.stdin.flush()
            return json.loads(example.stdout.readline())

        until(lambda: counts()["signatures"] > 1000, 120, "connections to all partitions")
        with patchable.paused(paused, "partition"):
            samples = [counts()["signatures"] for _ in attempts(4.5, 1.5)]
        assert all(earlier < later for earlier, later in itertools.pairwise(samples)), samples
        assert json.loads(example.communicate(timeout=120)[0]).keys() == {"keys", "signatures"}


def test_no_call_is_lost_and_no_key_is_created_twice_during_a_drain_and_a_kill(examples, patchable):
    with traffic(patchable, examples, LANGUAGES) as await_calls:
        drain_and_kill(patchable, await_calls)


def test_no_call_is_lost_and_no_key_is_created_twice_during_a_rolling_patch(examples, patchable):
    """For a client, a patch is three of the previous test's drains and restarts."""
    with traffic(patchable, examples, LANGUAGES) as await_calls:
        patch = mhsm_fabric(patchable, "patch", "1")
        assert patch.returncode == 0, patch.stderr
        await_calls("a rolling patch")
    with closing(Fabric(patchable)) as fabric:
        assert [fabric.status(index).firmware_version for index in range(3)] == [1, 1, 1]
