"""Tests the options and the trust store that a JVM receives."""

import shlex
from pathlib import Path

import certifi
import pytest
from asn1crypto.pkcs12 import Pfx

from hsm_pool.cloud.programs.java import TRUST_STORE, java_trust_store, java_variables

STORE = Path("/my pool", TRUST_STORE)


def properties(inherited):
    """Return the system properties of a JVM, which uses the last value of a repeated option."""
    variables = inherited | java_variables(inherited, "127.0.0.1", 8080, STORE)
    names = ("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS")
    options = shlex.split(" ".join(variables.get(name, "") for name in names))
    return dict(option.removeprefix("-D").split("=", 1) for option in options)


@pytest.mark.parametrize("variable", ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"])
def test_inherited_options_cannot_bypass_the_gateway(variable):
    options = "'-Dhttp.nonProxyHosts=*.azure.net' -Dhttps.proxyHost=corp -Djavax.net.ssl.trustStore='/a b'"
    assert properties({variable: f'{options} -Dname="a  b"'}) == properties({}) | {"name": "a  b"}


def test_the_managed_identity_endpoint_is_not_proxied():
    assert "127.*" in properties({})["http.nonProxyHosts"].split("|")


def test_the_key_store_is_set_unless_the_user_has_one():
    name = "javax.net.ssl.keyStore"
    outer_run = java_variables({}, "127.0.0.1", 1, Path("/other", TRUST_STORE))
    assert properties({})[name] == properties(outer_run)[name] == str(STORE)
    assert properties({"JAVA_TOOL_OPTIONS": f"-D{name}=client.p12"})[name] == "client.p12"


def test_the_trust_store_has_no_mac():
    assert Pfx.load(java_trust_store(Path(certifi.where()).read_bytes()))["mac_data"].native is None
