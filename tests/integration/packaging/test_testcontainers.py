"""The Java module and the Go recipe of testcontainers.md, on Docker."""

from __future__ import annotations

import re
import shutil
import textwrap

import pytest

from tests.support.docker import running_engine
from tests.support.kernel import needs_mounts
from tests.support.running_pool import ROOT

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.needs("docker"),
    needs_mounts,
]

JAVA, GO = "deploy/testcontainers-java", "examples/testcontainers-go"
OFFLINE = ROOT / "scripts/offline"
VARIABLES = {
    # The images for these two features would come from a registry.
    "TESTCONTAINERS_RYUK_DISABLED": "true",
    "TESTCONTAINERS_CHECKS_DISABLE": "true",
    # If the tests run in a container, Testcontainers would assume that the engine is outside of it.
    "TESTCONTAINERS_HOST_OVERRIDE": "127.0.0.1",
}


@pytest.fixture(scope="module")
def engine():
    with running_engine({"mhsm-pool-simulator": (ROOT / "deploy/Dockerfile", ROOT)}) as engine:
        yield engine


def documented(language):
    page = (ROOT / "docs/guides/testing/testcontainers.md").read_text()
    return page.split(f"```{language}\n")[1].partition("```")[0]


@pytest.mark.needs(JAVA)
def test_the_java_module_and_the_documented_test_pass_in_one_jvm(engine, tmp_path):
    shutil.copytree(ROOT / JAVA, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("target"))
    (tmp_path / "src/test/java/GreetingTest.java").write_text(documented("java"))
    maven = ("mvn", "--offline", "--batch-mode", "--file", tmp_path, "-DargLine=-XX:TieredStopAtLevel=1")
    printed = engine.run(OFFLINE, *maven, "test", variables=VARIABLES).stdout
    passed = re.findall(r"Tests run: [1-9]\d*, Failures: 0, Errors: 0, Skipped: 0, .* in (\S+)", printed)
    assert sorted(passed) == ["GreetingTest", "mhsm.testcontainers.MhsmContainerTest"]
    assert not engine.docker("ps", "--all", "--quiet")


@pytest.mark.needs(GO)
def test_the_go_recipe_passes(engine):
    assert textwrap.indent(documented("go"), "\t") in (ROOT / GO / "secrets_test.go").read_text()
    go_test = ("go", "-C", ROOT / GO, "test", "-v", "-vet=off")
    assert "--- PASS: TestSecrets" in engine.run(OFFLINE, *go_test, variables=VARIABLES).stdout
    assert not engine.docker("ps", "--all", "--quiet")
