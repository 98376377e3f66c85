"""Each trust variable retains its own CAs, and gains the pool's."""

import re
import ssl
from pathlib import Path

import pytest

from hsm_pool.client.azure import ca_bundles
from hsm_pool.testing import in_container
from hsm_pool.testing.plugin import host_files

SSL, REQUESTS, CURL, NODE = ca_bundles.VARIABLES


def pem(name, label="CERTIFICATE"):
    return f"-----BEGIN {label}-----\n{name}\n-----END {label}-----\n"


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("system", "pool", "second", "own", "other"):
        Path(name).write_text(pem(name))
    Path("hashed").mkdir()
    Path("hashed/0123abcd.0").write_text(pem("own"))
    Path("hashed/unused.pem").write_text(pem("other"))
    paths = ssl.get_default_verify_paths()._replace(cafile="system", openssl_cafile="system")
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)


def variables(inherited, pool="pool"):
    bundles = ca_bundles.Bundles(Path(f"{pool}.crt"), [Path(pool)], inherited)
    return {name: bundles.for_variable(name) for name in ca_bundles.VARIABLES}


def trusted(file):
    return " ".join(re.findall(r"^\w+$", Path(file).read_text(), re.MULTILINE))


@pytest.mark.parametrize(
    ("inherited", "changed"),
    [
        ({}, {}),
        ({REQUESTS: "absent", SSL: ""}, {}),
        ({REQUESTS: "own", NODE: "other"}, {REQUESTS: "pool own system", NODE: "pool other system"}),
        ({REQUESTS: "hashed"}, {REQUESTS: "pool own system"}),
        ({CURL: "own"}, dict.fromkeys((CURL, REQUESTS), "pool own system")),
        ({SSL: "own"}, dict.fromkeys((SSL, CURL, NODE), "pool own") | {REQUESTS: "pool own system"}),
        ({"SSL_CERT_DIR": "absent:hashed"}, dict.fromkeys(ca_bundles.VARIABLES, "pool own system")),
    ],
)
def test_each_variable_retains_its_cas(inherited, changed):
    found = variables(inherited)
    variables({SSL: "other"})  # a concurrent program
    assert {name: trusted(file) for name, file in found.items()} == dict.fromkeys(
        found, "pool system"
    ) | changed
    assert variables(inherited | found) == found


def test_a_nested_pool_adds_its_ca():
    assert trusted(variables(variables({NODE: "own"}), "second")[NODE]) == "second own pool system"


def test_only_certificates_are_copied():
    clean = variables({CURL: "own"})
    text = "\ufeff" + pem("own") + pem("secret", "PRIVATE KEY") + "# a comment\n" + pem("own").rstrip()
    Path("own").write_bytes(text.replace("\n", " \r\n").encode())
    assert variables({CURL: "own"}) == clean
    assert b"secret" not in host_files.read_trust({CURL: "own"})[CURL]


def test_the_number_of_bundles_is_limited(monkeypatch):
    monkeypatch.setattr(ca_bundles, "_BUNDLES_MAX", 2)
    for name in ("own", "other", "second"):
        assert name in trusted(variables({NODE: name})[NODE])
    assert len(list(Path().glob("*-pool.crt"))) == 2


def test_a_container_gets_the_trust_of_its_host(tmp_path):
    options = {"JAVA_TOOL_OPTIONS": "-Xmx1g -Djavax.net.ssl.trustStore='other'"}
    sent = host_files.read_trust({REQUESTS: "hashed", **options})
    Path("system").write_text(pem("image"))
    inside = in_container.store_trust(tmp_path, sent, options)
    assert trusted(variables(inside)[REQUESTS]) == "pool image own system"
    assert trusted(inside["JAVA_TOOL_OPTIONS"].rpartition("=")[2]) == "other"
