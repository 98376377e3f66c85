"""The placeholders in azd's parameter files."""

from __future__ import annotations

import json
import re
from types import SimpleNamespace

import pytest

from hsm_pool.cloud.deploy import azd
from hsm_pool.cloud.deploy.deploying import Deployment
from hsm_pool.cloud.deploy.template_files import TemplateFile
from security_domain.errors import UnreadableFile

VARIABLES = {"WORD": 'a"b\\${VAULT}', "EMPTY": "", "VAULT": "kv1", "LIST": '["a"]', "LONG": "x" * 100_000}
VARIABLES |= {"ESCAPED": r"[\"a\\b\"]\n${VAULT}", "QUOTED": r'["a\"b"]'}
SECRETS = {("kv1", "db"): "stored", ("kv1", "quoted"): 'hunter"2'}
OMITTED = object()


@pytest.fixture
def load(tmp_path):
    def load(value, kind="string", is_azd=True, **others):
        path = tmp_path / "main.parameters.json"
        path.write_text(json.dumps({"parameters": {"word": {"value": value}, **others}}))
        file = TemplateFile({"parameters": {"word": {"type": kind}}, "resources": []}, is_azd=is_azd)
        file.add_file(path)
        return file

    return load


def substitute(file, warn=pytest.fail, is_strict=False):
    result = azd.substitute(file, VARIABLES, lambda *name: SECRETS.get(name, ""), warn, lambda: is_strict)
    return result.parameters.get("word", {"value": OMITTED})["value"]


@pytest.mark.parametrize(
    ("value", "kind", "expected"),
    [
        ("${ESCAPED=harbour}", "string", '["a\\b"]\n${VAULT}'),
        (["${ESCAPED}"], "array", ['["a\\b"]\n${VAULT}']),
        ("${QUOTED}", "array", ['a"b']),
        ("${UNSET=harbour}", "string", "harbour"),
        ("${EMPTY:-a}${UNSET:=${VAULT}-b}", "string", "akv1-b"),
        ("$${VAULT} $VAULT {} $(date)", "string", "${VAULT} $VAULT {} $(date)"),
        ("${UNSET}", "string", OMITTED),
        ("${EMPTY}", "string", ""),
        ("${EMPTY}", "bool", OMITTED),
        (None, "string", OMITTED),
        ("${UNSET=False}", "bool", False),
        ("${UNSET=1}", "bool", True),
        ("${UNSET=30}", "int", 30),
        ("${LIST}", "array", ["a"]),
        ("${UNSET={}}", "object", {}),
        ({"${VAULT}": ["${UNSET}", 1]}, "object", {"kv1": ["", 1]}),
        ("$(secretOrRandomPassword ${VAULT} db)", "securestring", "stored"),
        ("akvs://subscription/kv1/db", "securestring", "stored"),
    ],
)
def test_substitution(load, value, kind, expected):
    assert substitute(load(value, kind, undeclared={"value": 1})) == expected


@pytest.mark.parametrize("arguments", ["", " ${UNSET} db", " kv1 missing"])
def test_a_password_is_generated_if_there_is_no_secret(load, arguments):
    file = load(f"$(secretOrRandomPassword{arguments})")
    assert re.fullmatch("[0-9]{5}[A-Z]{5}[a-z]{5}", "".join(sorted(substitute(file))))
    assert substitute(file) != substitute(file)


@pytest.mark.parametrize(
    "value", ["${A=hunter2", "${hunter2^^}", "${}", "akvs://s/kv1/hunter2", "${LONG}" * 42]
)
def test_an_error_names_the_parameter_but_not_its_value(load, value):
    with pytest.raises(UnreadableFile, match=r"^the parameter word: (?!.*hunter2)"):
        substitute(load(value, "securestring"))


@pytest.mark.parametrize(
    ("value", "expected", "source"),
    [
        ("${WORD}", VARIABLES["WORD"], "the variable WORD"),
        ("$(secretOrRandomPassword kv1 quoted)", 'hunter"2', "the secret quoted"),
    ],
)
def test_an_unescaped_value_is_literal_except_in_strict_mode(load, value, expected, source):
    warnings = []
    assert substitute(load(value), warnings.append) == expected
    assert warnings == [f"the parameter word: azd would fail, because {source} is not escaped for JSON"]
    with pytest.raises(UnreadableFile, match="rule azd-variable"):
        substitute(load(value), is_strict=True)


@pytest.mark.parametrize(("value", "kind"), [("yes", "bool"), ("${VAULT}", "int"), ("1.5", "int")])
def test_an_invalid_boolean_or_integer_gets_the_default(load, value, kind):
    warnings = []
    assert substitute(load(value, kind), warnings.append) is OMITTED
    assert warnings == [f"the parameter word is not a valid {kind}, so azd uses the template's default"]


def test_the_caller_and_saved_outputs_take_precedence_over_the_shell(load, monkeypatch):
    names = ["AZURE_PRINCIPAL_ID", "AZURE_PRINCIPAL_TYPE", "SAVED", "AZURE_LOCATION", "OTHER"]
    for name in names:
        monkeypatch.setenv(name, "shell")
    outputs = {name: {"value": "saved"} for name in names[:4]}
    client = SimpleNamespace(
        gateway=SimpleNamespace(subscription_id="s", tenant_id="t"),
        subscription="/subscriptions/s",
        call=lambda *_: {"properties": {"outputs": outputs}},
    )
    monkeypatch.setattr(azd.CloudClient, "of_principal", lambda *_: client)
    monkeypatch.setattr(azd.tokens, "development_token", lambda *_: {"oid": "caller"})
    deployment = Deployment(load([f"${{{name}}}" for name in names], "array"), "main", "group", "westeurope")
    warnings = []
    prepared = azd.prepare(deployment, None, "development", warnings.append)
    assert prepared.file.parameters["word"]["value"] == [
        "caller",
        "ServicePrincipal",
        "saved",
        "shell",
        "shell",
    ]
    assert [warning.split()[2] for warning in warnings] == names[:3]


def test_an_overriding_value_is_literal(load):
    file = load("${UNSET}")
    file.add_text("word", "${VAULT}")
    assert substitute(file) == "${VAULT}"


@pytest.mark.parametrize("value", ["${A}", ["$(secretOrRandomPassword)"]])
def test_placeholders_that_are_not_substituted_cause_a_warning(load, value):
    assert re.search("in word are .* use --azd", azd.warning(load(value, is_azd=False), "--azd"))
    assert not azd.warning(load(value), "--azd")
    assert not azd.warning(load("pa$$word", is_azd=False), "--azd")
