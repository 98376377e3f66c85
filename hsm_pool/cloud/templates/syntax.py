"""The grammar of template expressions."""

from __future__ import annotations

import functools
from dataclasses import dataclass

import lark

from hsm_pool import limits
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.values import INTEGERS

_GRAMMAR = r"""
?value: STRING -> string
      | INTEGER -> integer
      | function "(" (value ("," value)*)? ")" -> call
      | value "." NAME -> field
      | value "[" value "]" -> index
function: NAME ("." NAME)?
STRING: /'[^']*(?:''[^']*)*'/
INTEGER: /[-+]?[0-9]+/
NAME: /(?:[^\W\d]|\$)[\w$]*/
%ignore /\s+/
"""


@dataclass(frozen=True, slots=True)
class FunctionCall:
    """A function call. The name is as written, with the namespace of a user-defined function."""

    name: str
    arguments: tuple[Node, ...]


@dataclass(frozen=True, slots=True)
class Index:
    """``target[key]`` or ``target.key``."""

    target: Node
    key: Node


Node = str | int | FunctionCall | Index


@lark.v_args(inline=True)
class _Builder(lark.Transformer[lark.Token, Node]):
    def string(self, token: str) -> str:
        return token[1:-1].replace("''", "'")

    def integer(self, token: str) -> int:
        if len(token) > 20 or int(token) not in INTEGERS:
            raise TemplateError("an integer must fit in 64 bits")
        return int(token)

    def function(self, *names: str) -> str:
        return ".".join(map(str, names))

    def call(self, name: str, *arguments: Node) -> FunctionCall:
        return FunctionCall(name, arguments)

    def field(self, target: Node, name: str) -> Index:
        return Index(target, str(name))

    def index(self, target: Node, key: Node) -> Index:
        return Index(target, key)


@functools.cache
def _parser() -> lark.Lark:
    return lark.Lark(_GRAMMAR, start="value", parser="lalr", lexer="basic", transformer=_Builder())


def is_expression(text: str) -> bool:
    """Return whether a string of a template is an expression, and not a literal or an escaped one."""
    return text.startswith("[") and text.endswith("]") and not text.startswith("[[")


def parse(text: str) -> Node:
    """Return the syntax tree of an expression, which includes its brackets."""
    if len(text) > limits.TEMPLATE_EXPRESSION_CHARACTERS_MAX:
        raise TemplateError(
            f"an expression must not exceed {limits.TEMPLATE_EXPRESSION_CHARACTERS_MAX:,} characters"
        )
    try:
        node: Node = _parser().parse(text[1:-1])  # type: ignore[assignment]
    except lark.UnexpectedInput as error:
        ended = isinstance(error, lark.UnexpectedToken) and error.token.type == "$END"
        problem = (
            "is incomplete" if ended else f"has a syntax error at character {(error.pos_in_stream or 0) + 2}"
        )
        # The parser's own message quotes the text.
        raise TemplateError(f"the expression {problem}; write a literal '[' at the start as '[['") from None
    return node
