"""Template expressions: results, errors, secrets and limits."""

from __future__ import annotations

import json
import random
import re
import tracemalloc
from datetime import UTC, datetime

import pytest

from hsm_pool import limits
from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.expressions import evaluate
from hsm_pool.cloud.templates.functions import FUNCTIONS
from hsm_pool.cloud.templates.functions.dates import changing_functions
from hsm_pool.cloud.templates.signatures import Function
from hsm_pool.cloud.templates.values import is_secure, kind, mark, redact, reveal
from tests.support.template_examples import EXAMPLES

SECRET = "hunter2"


def run(expression: str, steps: int = limits.TEMPLATE_STEPS_MAX, **values: object) -> object:
    """Evaluate an expression in which each keyword argument is a function."""
    functions = {name: Function(lambda value=value: value, derives=False) for name, value in values.items()}
    return evaluate(f"[{expression}]", functions, Budget(steps), "here")


@pytest.mark.parametrize("expression", EXAMPLES)
def test_result(expression: str) -> None:
    assert json.dumps(run(expression)) == json.dumps(EXAMPLES[expression])


def test_every_function_has_an_example() -> None:
    assert set(FUNCTIONS) <= set(re.findall(r"(\w+) ?\(", " ".join(EXAMPLES).lower()))


def test_only_bracketed_strings_are_expressions() -> None:
    template = {"[concat('a', 'b')]": ["[[1]", "[[1", "[1] ", "[1]", 1.5, None], "[[c]": {}}
    assert evaluate(template, {}, Budget()) == {"ab": ["[1]", "[[1", "[1] ", 1, 1.5, None], "[c]": {}}
    assert run("concat(text())", text="[1]") == "[1]"


def test_the_caller_supplies_the_time_and_guids() -> None:
    functions = changing_functions(datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC), lambda: "new")
    result = evaluate(["[utcNow()]", "[utcNow('o')]", "[newGuid()]"], functions, Budget())
    assert result == ["20300102T030405Z", "2030-01-02T03:04:05.0000000Z", "new"]


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("noSuch(1)", "function 'noSuch' is unknown"),
        ("my.helper()", "function 'my.helper' is unknown"),
        ("utcNow()", "function 'utcNow' is unknown or not allowed here"),
        ("concat('a'", "the expression is incomplete"),
        ("concat('a' 'b')", "the expression has a syntax error at character 13"),
        ("toLower()", "function 'toLower': the number of arguments must be 1, got 0"),
        ("add(1, true())", "function 'add': argument 2 must be of type int, got bool"),
        ("if(1, 2, 3)", "function 'if': argument 1 must be of type bool, got int"),
        ("add(9223372036854775807, 1)", "function 'add': the result must fit in 64 bits"),
        ("9223372036854775808", "an integer must fit in 64 bits"),
        ("concat(array(1), 'a')", "function 'concat': the items must be of type array, got string"),
        ("format('{1}', 0)", "function 'format': the format refers to a missing argument"),
        ("format('{0:C}', 0)", "function 'format': a number's format must be"),
        ("union(json('{a: 1}'), json('{a: []}'))", "function 'union': fields of the types array and int"),
        ("take('a', 4294967296)", "function 'take': a count or index must fit in 32 bits"),
        ("json('{')", "function 'json': invalid JSON in line 1"),
        *(
            (f"dateTimeAdd('2020-01-31', '{duration}')", "function 'dateTimeAdd': argument 2 must be")
            for duration in (
                *("P1W", "1 day", "P1.5D", "PT1.5H", "P0.5Y", "PT1,5S", "+P1D", "P", "PT", "P1DT"),
                *("P0001-02-03T04:05:06", "P\u0661D"),
            )
        ),
        (f"dateTimeAdd('2020-01-31', 'P{'9' * 9}Y')", "function 'dateTimeAdd': the date must be between"),
        ("createObject().a", "property 'a' does not exist"),
        ("array(1)[-1]", "the index is out of bounds"),
        ("array(lambda('a', 1))", "function 'array': argument 1 must be of type any, got lambda"),
        (
            "filter(array(1), lambda('a', 1))",
            "function 'filter': the lambda must return a value of type bool",
        ),
        ("lambdaVariables('a')", "function 'lambdaVariables'"),
        ("fail('no name')", "function 'fail': no name"),
    ],
)
def test_an_error_names_the_cause_and_place(expression: str, message: str) -> None:
    with pytest.raises(TemplateError) as caught:
        evaluate({"a": [0, {"b": f"[{expression}]"}]}, {}, Budget(), "outputs")
    assert str(caught.value).startswith(f"outputs.a[1].b: {message}")


@pytest.mark.parametrize(
    "expression",
    [
        "format('{0}', createArray(s()))",
        "concat('a', s())",
        "first(s())",
        "skip(s(), 1)",
        "int(last(s()))",
        "split(base64(s()), '=')[0]",
        "string(createObject(s(), 1))",
        "objectKeys(json(format('{{{0}: 1}}', s())))[0]",
        "items(groupBy(array(1), lambda('n', s())))[0].key",
        "length(s())",
        "indexOf(s(), 't')",
        "lastIndexOf(s(), 't')",
        "take('0123456789', length(s()))",
        "objectKeys(union(createObject(s(), 1), createObject('z', 1)))[0]",
    ],
)
def test_a_value_derived_from_a_secret_is_secret(expression: str) -> None:
    result = run(expression, s=mark(SECRET))
    assert (redact(result), repr(result)) == ("***", "***")
    assert reveal(result) == run(expression, s=SECRET)
    assert not is_secure(reveal(result))


def test_values_beside_a_secret_and_its_hashes_are_not_secret() -> None:
    result = run("concat(createArray(s(), 'a'), array(length(array(s()))), array(guid(s())))", s=mark(SECRET))
    assert redact(result) == ["***", "a", 1, run("guid(s())", s=SECRET)]


def test_a_secret_is_never_parsed_or_quoted() -> None:
    assert evaluate(mark(f"[{SECRET}()]"), {}, Budget()) == f"[{SECRET}()]"
    with pytest.raises(TemplateError) as caught:
        run("createObject()[s()]", s=mark(SECRET))
    assert SECRET not in str(caught.value)


_ARGUMENTS = [
    *(
        "",
        "a",
        "é🔑",
        "{0,3:N}",
        "{0:0.#}",
        "{",
        "[1",
        "1",
        "\0",
        "\ud800",
        "//[",
        "https://a.test",
        "data:,%",
    ),
    *("0001-01-01T00:00:00+14:00", "9999-12-31", "P999999999Y", "P1D", "u", "z'\\", "10.0.0.0/8", "::/0"),
    *(
        0,
        1,
        -1,
        24,
        2**63 - 1,
        -(2**63),
        1e308,
        True,
        None,
        [],
        [1, 2],
        ["a", ""],
        [[1], {}],
        {},
        {"a": None},
    ),
    *mark([SECRET, f"{{{SECRET}: 1}}", 7, [SECRET], {"a": SECRET}, [{"a": SECRET}]]),
    {mark(SECRET): 1},
]


def test_any_arguments_give_json_or_a_template_error_and_reveal_no_secret(seed: int, full: bool) -> None:
    chance, budget = random.Random(seed), Budget(10**9)
    for name, function in FUNCTIONS.items():
        types = [word.rstrip("?*").split("|") for word in function.parameters.split()]
        choices = [[one for one in _ARGUMENTS if {kind(one), "any"} & set(allowed)] for allowed in types]
        for _ in range(2000 if full else 40):
            arguments = [chance.choice(some or [lambda *values: values[0]]) for some in choices]
            try:
                shown = json.dumps(redact(function.call(name, arguments, budget)), allow_nan=False)
            except TemplateError as error:
                shown = str(error)
            assert SECRET not in shown.lower(), (name, arguments)


def test_functions_invert_each_other(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(30):
        text = "".join(chance.choices("aB ,'\"\\%+{}[]\n\0é🔑", k=chance.randrange(12)))
        number, divisor = chance.randrange(-(2**62), 2**62), chance.choice([-7, -1, 3, 2**40])
        for expression in (
            "'{}'".format(text.replace("'", "''")),
            "base64ToString(base64(t()))",
            "uriComponentToString(uriComponent(t()))",
            "json(string(array(t())))[0]",
            "join(split(t(), ','), ',')",
        ):
            assert run(expression, t=text) == text
        assert run("add(mul(div(n(), d()), d()), mod(n(), d()))", n=number, d=divisor) == number


def _repeat(start: str, step: str) -> str:
    return f"reduce(range(0, 999), {start}, lambda('v', 'n', {step}))".replace("@", "lambdaVariables('v')")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("expression", "message"),
    [
        (f"'{'a' * limits.TEMPLATE_EXPRESSION_CHARACTERS_MAX}'", "an expression must not exceed"),
        ("not(" * 300 + "true()" + ")" * 300, "nested too deeply"),
        ("null()" + ".a" * 300, "nested too deeply"),
        (_repeat("1", "createArray(@)"), "nested too deeply"),
        ("range(0, 2000000000)", "the count must be"),
        ("padLeft('a', 2000000000)", "the total length must be"),
        ("replace(big(), 'a', big())", "a value must not exceed"),
        ("join(range(0, 1000), big())", "a value must not exceed"),
        (f"format('{'{0}' * 1000}', big())", "a value must not exceed"),
        ("format('{0,9999999}', 1)", "a value must not exceed"),
        (f"concat({'big(), ' * 50}'')", "a value must not exceed"),
        (_repeat("'a'", "concat(@, @)"), "a value must not exceed"),
        (_repeat("1", "createArray(@, @)"), "a value must not exceed"),
        (_repeat("1", "createObject('a', @, 'b', @)"), "a value must not exceed"),
        ("map(range(0, 1000), lambda('n', big()))", "a value must not exceed"),
    ],
    ids=lambda value: value[:30],
)
def test_an_unbounded_value_is_rejected_before_it_is_built(expression: str, message: str) -> None:
    big = "a" * 500_000
    run("1")  # builds the parser
    tracemalloc.start()
    try:
        with pytest.raises(TemplateError, match=message):
            run(expression, big=big)
        assert tracemalloc.get_traced_memory()[1] < 16 * 2**20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("step", [_repeat("1", "1"), "length(toUpper(big()))", "tryGet(wide(), 'missing')"])
def test_unbounded_work_exhausts_the_steps(step: str) -> None:
    values = {"big": "a" * 10_000, "wide": dict.fromkeys(map(str, range(1000)))}
    run(step, 10_000, **values)
    with pytest.raises(TemplateError, match="more than 10,000 evaluation steps"):
        run(_repeat("1", step), 10_000, **values)


def test_a_function_that_calls_itself_is_rejected() -> None:
    budget = Budget()
    functions = {"my.loop": Function(lambda: evaluate("[My.Loop()]", functions, budget))}
    with pytest.raises(TemplateError, match="refers to itself"):
        evaluate("[my.loop()]", functions, budget)
    assert budget.depth == 0
