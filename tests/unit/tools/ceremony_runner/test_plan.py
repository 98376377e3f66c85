"""Plans are strict: what people read is what runs, and bad input raises a typed error (G8)."""

from __future__ import annotations

import hashlib
import itertools
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool.tools.ceremony_runner.plan import (
    FILLED_LENGTH_MAX,
    PLAN_BYTES_MAX,
    STEPS_MAX,
    VALUE_LENGTH_MAX,
    Parameter,
    PlanRefused,
    check_value,
    parse_plan,
    read_plan,
)
from tests.unit.tools.ceremony_runner.helpers import THREE_STEPS

HEAD = "title: t\npurpose: p\n"
STEP = "{actor: a, action: b, expected: c}"


def plan_with(step: str, parameters: str = "[]") -> bytes:
    return f"{HEAD}parameters: {parameters}\nsteps:\n  - {STEP}\n  - {step}\n".encode()


def test_placeholders_are_filled_once_and_argument_by_argument() -> None:
    plan = parse_plan(
        plan_with(
            '{actor: "{who}", action: "{who} acts", expected: c, command: [mhsm, "--x={who}", "{who}"]}',
            "[{name: who, prompt: q, kind: text}]",
        )
    )
    step = plan.fill_steps({"who": "a b; {data_directory} $(x)", "data_directory": "/d"})[1]
    assert step.command == ("mhsm", "--x=a b; {data_directory} $(x)", "a b; {data_directory} $(x)")
    assert step.actor == "a b; {data_directory} $(x)"


@pytest.mark.parametrize(
    ("step", "message"),
    [
        ("{actor: a, action: b}", "step 2: expected is missing"),
        ("{actor: a, action: b, expected: c, extra: d}", "step 2: unknown field 'extra'"),
        ("{actor: 1, action: b, expected: c}", "step 2: actor must be text"),
        ("{actor: a, action: b, expected: c, command: mhsm status}", "step 2: command must be a list"),
        ("{actor: a, action: b, expected: c, command: [sh, -c, x]}", 'begins with "mhsm"'),
        ("{actor: a, action: b, expected: c, command: []}", 'begins with "mhsm"'),
        ("{actor: a, action: b, expected: c, command: [mhsm, 7]}", "step 2: command must be text"),
        (
            '{actor: a, action: b, expected: c, command: [mhsm, "{nobody}"]}',
            "{nobody} is not a declared parameter",
        ),
        ('{actor: a, action: "b {", expected: c}', "step 2: braces are allowed only in placeholders"),
        (
            "{actor: a, action: b, expected: c, exit_code: 3}",
            "step 2: exit_code and expected_output require a command",
        ),
        ("{actor: a, action: b, expected: c, command: [mhsm], exit_code: 256}", "from 0 to 255"),
        ("{actor: a, action: b, expected: c, command: [mhsm], exit_code: true}", "line 6: YAML converts"),
        ('{actor: "a\\x1b[2J", action: b, expected: c}', "step 2: actor has control characters"),
        ('{actor: "a\\u202e", action: b, expected: c}', "step 2: actor has control characters"),
        ('{actor: a, action: b, expected: c, inputs: ["x\\ny"]}', "must be single lines"),
        ("{actor: a, actor: b, action: b, expected: c}", "line 6: keys must be unique"),
        ("{actor: &x a, action: *x, expected: c}", "line 6: anchors and aliases are not allowed"),
        ("{actor: !!str a, action: b, expected: c}", "line 6: tags are not allowed"),
        ("!!python/object/apply:os.system [x]", "line 6: tags are not allowed"),
        ("[[[[[[[[[[]]]]]]]]]]", "nested too deeply"),
        ("{<<: {actor: a}, action: b, expected: c}", "keys must be unique plain strings"),
        ("just text", "step 2: must be a mapping"),
        ("{actor: a", "not YAML in line"),
        ("{actor: 2001-99-99, action: b, expected: c}", "must be a valid date or number"),
    ],
)
def test_a_plan_error_names_the_step_or_the_line(step: str, message: str) -> None:
    with pytest.raises(PlanRefused) as refused:
        parse_plan(plan_with(step))
    assert message in str(refused.value)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ("[{name: A, prompt: q, kind: text}]", "parameter 1: name must consist of"),
        ("[{name: a, prompt: q, kind: secret}]", "kind must be one of"),
        ("[{name: key_passphrase, prompt: q, kind: text}]", "secrets are never parameters"),
        ("[{name: a, prompt: q, kind: integer, default: x}]", "the default must be of kind integer"),
        ("[{name: a, prompt: q, kind: text, default: 3}]", "the default must be of kind text"),
        ("[{name: a, prompt: q, kind: path, default: -x}]", "not begin with a dash"),
        ("[{name: data_directory, prompt: q, kind: path}]", "must not be data_directory"),
        ("[{name: a, prompt: q, kind: text}, {name: a, prompt: q, kind: text}]", "names must be unique"),
        ("{}", "parameters must be a list"),
    ],
)
def test_parameters_are_strict(parameters: str, message: str) -> None:
    with pytest.raises(PlanRefused) as refused:
        parse_plan(plan_with(STEP, parameters))
    assert message in str(refused.value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("path", "--data-dir=/elsewhere"),
        ("text", ""),
        ("text", "a\nb"),
        ("text", "\x1b[2J"),
        ("text", "x" * (VALUE_LENGTH_MAX + 1)),
        ("integer", "1_0"),
        ("integer", "\u0661"),
        ("integer", "1000001"),
        ("integer", "2.5"),
    ],
)
def test_values_are_checked(kind: str, value: str) -> None:
    """No value can become an option of the command."""
    with pytest.raises(PlanRefused):
        check_value(Parameter("x", "q", kind, None), value)


@pytest.mark.slow
def test_bounds() -> None:
    steps = "".join(f"  - {STEP}\n" for _ in range(STEPS_MAX))
    assert len(parse_plan(f"{HEAD}steps:\n{steps}".encode()).steps) == STEPS_MAX
    with pytest.raises(PlanRefused, match=f"more than {STEPS_MAX} steps"):
        parse_plan(f"{HEAD}steps:\n{steps}  - {STEP}\n".encode())
    filler = b"#" * (PLAN_BYTES_MAX - len(THREE_STEPS))
    parse_plan(THREE_STEPS + filler)
    with pytest.raises(PlanRefused, match="bytes"):
        parse_plan(THREE_STEPS + filler + b"#")
    with pytest.raises(PlanRefused, match="no steps"):
        parse_plan(f"{HEAD}steps: []\n".encode())
    many = "{x}" * 20_000
    plan = parse_plan(
        plan_with(f'{{actor: a, action: "{many}", expected: c}}', "[{name: x, prompt: q, kind: text}]")
    )
    with pytest.raises(PlanRefused, match=str(FILLED_LENGTH_MAX)):
        plan.fill_steps({"x": "x" * VALUE_LENGTH_MAX})


@given(
    st.one_of(
        st.binary(max_size=200),
        st.text(alphabet="{}[]:,-&*!|>'\"#%@ \nabtitlesp0", max_size=200).map(str.encode),
        st.tuples(st.integers(0, len(THREE_STEPS) - 1), st.integers(0, 255)).map(
            lambda change: THREE_STEPS[: change[0]] + bytes([change[1]]) + THREE_STEPS[change[0] + 1 :]
        ),
    )
)
def test_arbitrary_input_parses_or_raises_plan_refused(data: bytes) -> None:
    try:
        plan = parse_plan(data)
    except PlanRefused:
        return
    assert plan.text.encode() == data


@pytest.mark.parametrize("ending", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_the_digest_is_that_of_the_file_in_utf_8(tmp_path: Path, encoding: str, ending: str) -> None:
    text = f"title: Zoë\npurpose: p\nsteps: [{STEP}]\n".replace("\n", ending)
    (tmp_path / "plan.yaml").write_bytes(text.encode(encoding))
    plan = read_plan(tmp_path / "plan.yaml")
    assert plan.title == "Zoë"
    digested = text.encode(encoding if encoding.startswith("utf-8") else "utf-8")
    assert plan.digest == hashlib.sha256(digested).hexdigest()


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (f"title: t\npurpose: \ud800p\nsteps: [{STEP}]".encode("utf-16", "surrogatepass"), "line 2 is not"),
        (f"{HEAD}steps: [{STEP}] # end".encode("utf-16")[:-1], "line 3 is not"),
        (f"title: t\npurpose: Zoë\nsteps: [{STEP}]".encode("cp1252"), "line 2 is not; save it as UTF-8"),
        (("#" * 3 * PLAN_BYTES_MAX).encode("utf-16"), f"more than {PLAN_BYTES_MAX} bytes"),
    ],
    ids=["unpaired surrogate", "truncated", "cp1252", "too large"],
)
def test_damaged_text_is_an_error(tmp_path: Path, content: bytes, problem: str) -> None:
    (tmp_path / "plan.yaml").write_bytes(content)
    with pytest.raises(PlanRefused, match=problem):
        read_plan(tmp_path / "plan.yaml")


@pytest.mark.parametrize("entry", ["name: 2027-02-30", "2027-02-30: name", "name: [0x_]"])
def test_an_impossible_date_or_number_has_its_line(entry: str) -> None:
    with pytest.raises(PlanRefused, match=r"^line 3: must be a valid date or number"):
        parse_plan(f"steps: []\n\n{entry}\n".encode())


EDITED = """title: t
purpose: p
parameters:
  - name: count
    prompt: How many
    kind: integer
    default: {default}
steps:
  - actor: {actor}
    action: {action}
    expected: {expected}
"""
TYPED = {"default": "2", "actor": "a", "action": "b", "expected": "c"}
LINES = {"default": 7, "actor": 9, "action": 10, "expected": 11}
CHANGED_TEXTS = [
    *("Officer #1", "bag  #BB4471", "#1", "'Officer'#1", '"C:\\new\\bag"', "first\n      second"),
    *("no", "1.10", "2027-01-09", "12:30", "~"),
]


@pytest.mark.parametrize(
    ("field", "typed"),
    [
        *itertools.product(("actor", "action", "expected"), CHANGED_TEXTS),
        *(("default", number) for number in ("010", "0x10", "1_0", "1:30", "+2", "#2")),
    ],
)
def test_a_value_that_yaml_would_change_is_rejected_with_its_line(field: str, typed: str) -> None:
    with pytest.raises(PlanRefused, match=f"^line {LINES[field]}: "):
        parse_plan(EDITED.format_map(TYPED | {field: typed}).encode())


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        ("'Officer #1'", "Officer #1"),
        ("Officer#1", "Officer#1"),
        ("Officer  # a comment", "Officer"),
        ("'C:\\new'", "C:\\new"),
        (">-\n      Safe #1\n      opens", "Safe #1 opens"),
        ("'no'", "no"),
    ],
)
def test_text_that_is_read_as_typed_is_accepted(typed: str, read: str) -> None:
    assert parse_plan(EDITED.format_map(TYPED | {"action": typed}).encode()).steps[0].action == read


@pytest.mark.parametrize("typed", ["10", '"10"', "'010'", "10 # the quorum"])
def test_an_integer_default_is_decimal_and_may_be_quoted(typed: str) -> None:
    assert parse_plan(EDITED.format_map(TYPED | {"default": typed}).encode()).parameters[0].default == "10"


def test_a_comma_that_ends_a_value_in_braces_is_rejected() -> None:
    with pytest.raises(PlanRefused, match=r"^line 6: .*contains a comma in quotes"):
        parse_plan(plan_with("{actor: a, action: Opens the safe, takes the bag, expected: c}"))


@pytest.mark.parametrize("typed", ["2", '"2"', "'2'"])
def test_an_integer_default_may_have_quotes(typed: str) -> None:
    (parameter,) = parse_plan(EDITED.format_map(TYPED | {"default": typed}).encode()).parameters
    assert parameter.default == "2"
