"""ARM template files and expressions."""

from __future__ import annotations

import json

from hsm_pool import limits
from hsm_pool.cloud.templates import lenient_json
from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.expressions import evaluate
from tests.fuzz.target import Parser, Target, as_text
from tests.support.template_examples import EXAMPLES

_DOCUMENTS = [
    b'{"properties": {"mode": "Incremental", template: {"resources": [1, -2.5e3, null, "\\ud83d\\udd11"]}}}',
    b"\xef\xbb\xbf{ // comment\r\n 'a': 'it\\'s', /* comment */ \"b\": [\"two\nlines\", true,], }",
    '{"a": "é"}'.encode("utf-16"),
]


def _evaluate(data: bytes) -> bytes:
    result = evaluate(f"[{as_text(data)}]", {}, Budget(20_000))
    return json.dumps(result, ensure_ascii=False, allow_nan=False).encode()


TARGET = Target(
    "ARM template files and expressions",
    [
        Parser("template file", lenient_json.loads, (TemplateError,), lambda: _DOCUMENTS),
        Parser(
            "template expression",
            _evaluate,
            (TemplateError,),
            lambda: [expression.encode() for expression in EXAMPLES],
            bytes_max=limits.TEMPLATE_EXPRESSION_CHARACTERS_MAX,
            fixed_seconds=0.5,
        ),
    ],
)
