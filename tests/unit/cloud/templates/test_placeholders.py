"""Placeholders pass through every function, and never influence a result that counts as known."""

from __future__ import annotations

import json
import random

import pytest

from hsm_pool.cloud.templates import placeholders, propagation
from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.expressions import evaluate
from hsm_pool.cloud.templates.functions import FUNCTIONS
from hsm_pool.cloud.templates.signatures import Function
from hsm_pool.cloud.templates.values import Placeholder, kind, mark, redact

SECRET = "hunter2"
UNKNOWN = placeholders.opaque("origin")
VALUES = ["", "a", "1", 0, 1, True, False, None, [], ["a"], [["a"]], {}, {"a": "a"}, [{"a": 1}], mark(SECRET)]
SHAPES = [lambda x: x, lambda x: [x, "a"], lambda x: {"a": x}, lambda x: [{"a": x}], lambda x: [[x]]]


def run(expression, p):
    return evaluate(f"[{expression}]", {"p": Function(lambda: p, derives=False)}, Budget())


def call(name, arguments):
    return propagation.call(FUNCTIONS[name], name, arguments, Budget())


def agrees(result, real):
    """Return whether all that is not a placeholder in a result is also in the real one."""
    if isinstance(result, Placeholder):
        return not isinstance(real, list) or agrees(result.known_items, real[: len(result.known_items)])
    if isinstance(result, dict) and isinstance(real, dict):
        return result.keys() == real.keys() and all(agrees(result[name], real[name]) for name in real)
    if isinstance(result, list) and isinstance(real, list):
        return len(result) == len(real) and all(map(agrees, result, real))
    return result == real


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", sorted(name for name in FUNCTIONS if FUNCTIONS[name].parameters))
def test_a_known_result_does_not_depend_on_the_real_value(name, seed, full):
    chance, function = random.Random(seed), FUNCTIONS[name]
    count = len(function.parameters.split()) + function.parameters.endswith("*")
    choices = [
        [value for value in VALUES if {kind(value), "any"} & set(function.kinds(index))]
        or [lambda item, *_: item]
        for index in range(count)
    ]
    for _ in range(1000 if full else 50):
        arguments = list(map(chance.choice, choices))
        index, shape = chance.randrange(count), chance.choice(SHAPES)
        unknown = chance.choice([UNKNOWN, Placeholder(chance.choice(VALUES), ("origin",))])
        before, after = arguments[:index], arguments[index + 1 :]
        results = []
        for value in (chance.choice(VALUES), unknown):
            try:
                results.append(call(name, [*before, shape(value), *after]))
            except TemplateError as error:
                results.append(error)
        real, result = results
        if name == "union" and isinstance(real, list) and isinstance(result, Placeholder):
            items = result.known_items  # their positions depend on whether an unknown item is a duplicate
            assert all(any(agrees(item, other) for other in real) for item in items)
        elif not isinstance(real, TemplateError):
            assert agrees(result, real), (before, shape(unknown), after)
            assert SECRET not in json.dumps(redact(result)).lower()


@pytest.mark.parametrize(
    "expression",
    [
        "createObject('a', p(), 'b', 'known').b",
        "union(createObject('a', p()), createObject('b', 'known')).b",
        "map(concat(array('known'), p()), lambda('x', lambdaVariables('x')))[0]",
        "last(union(createArray(createArray(p(), 'a')), createArray(createArray(p(), 'known'))))[1]",
        "coalesce('known', p())",
        "if(and(p(), false()), '', 'known')",
        "if(empty(createArray(p())), '', 'known')",
    ],
)
def test_a_value_beside_a_placeholder_stays_known(expression):
    assert run(expression, p=UNKNOWN) == "known"


def test_a_guess_keeps_the_known_parts():
    assert run("format('https://{0}/', p())", p=UNKNOWN).guess == f"https://{UNKNOWN.guess}/"
    assert run("union(p(), createObject('a', 1))", p=UNKNOWN).guess == {"a": 1}
    assert run("length(p())", p=UNKNOWN).guess == 0
