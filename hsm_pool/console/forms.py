"""The forms through which the user changes the pool.

Each form shows the equivalent mhsm command. A destructive one also asks for confirmation.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Literal

from starlette.responses import RedirectResponse, Response

from hsm_pool.client.command_lines import Operand, Placeholder, join
from hsm_pool.console.clients import Clients
from hsm_pool.console.problems import EXPECTED, Problem
from hsm_pool.console.sessions import Notice
from hsm_pool.console.visit import Visit
from hsm_pool.errors import InvalidField

Values = Mapping[str, str]
PEM_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_OPEN_FORMS_MAX: Final = 8


@dataclass(frozen=True, slots=True)
class Field:
    name: str
    label: str
    option: str | None = None
    """The command-line option that takes this field's value.

    It is "" if the value is a positional argument, and None if the command does not show the value.
    """
    kind: Literal["text", "date", "number", "lines", "secret", "certificates"] = "text"
    """The type of the input.

    For "lines", the command repeats the option for each line. A "secret" is read exactly as it was
    entered. After an error, a "certificates" field is sent back with only its PEM certificates.
    """
    required: bool = False
    default: str = ""
    help: str = ""
    choices: Mapping[str, str] | None = None
    """For a drop-down list, maps each choice to the shell-quoted arguments that it adds to the command.

    In a required field, the choice "" is a prompt to select one of the others.
    """
    aliases: Mapping[str, str] = field(default_factory=dict)
    """Maps an input, or a line of it, to the value that it stands for, such as a name to an object ID."""
    suggests_aliases: bool = False
    when_empty: str = ""
    """The shell-quoted arguments that the field adds to the command if it is empty."""

    def arguments(self, value: str) -> str:
        """Return the shell-quoted arguments that a value of this field adds to the displayed command.

        console.js has the same logic, to update the command while the user types.
        """
        if self.choices is not None:
            return self.choices.get(value, "")
        if self.option is None:
            return ""
        values = lines(value) if self.kind == "lines" else [value] if value else []
        values = [self.aliases.get(each, each) for each in values]
        if not values and self.required:
            values = [Placeholder(self.name.upper())]
        if not self.option:
            return join(each if isinstance(each, Placeholder) else Operand(each) for each in values)
        return join(word for each in values for word in (self.option, each)) or self.when_empty


@dataclass(frozen=True, slots=True)
class Done:
    """An action's message, and the URL to redirect to if that is not the form's ``back``.

    An action that continues in the background has no message, which would outlast it. The page that follows
    shows its progress instead.
    """

    text: str = ""
    location: str = ""


@dataclass(frozen=True, slots=True)
class Form:
    """A web form for one action, with its equivalent mhsm command and the function that performs it."""

    title: str
    button: str
    words: Sequence[str]
    """The words of the equivalent mhsm command, without the arguments that come from the form's fields."""
    run: Callable[[Values], Done]
    back: str
    description: str = ""
    fields: Sequence[Field] = ()
    destructive: bool = False
    typed_confirmation: str = ""
    """A name that the user must type, for an action that cannot be undone."""
    then: Sequence[str] = ()
    """The words of a second command, if the action is equivalent to two commands run in sequence."""

    @property
    def start(self) -> str:
        """The start of the mhsm command that does the same as this form, without the fields' arguments."""
        return join(word for word in self.words if not (isinstance(word, Operand) and word.startswith("-")))

    def ending(self, clients: Clients) -> str:
        """Return the end of the form's equivalent mhsm command, after the arguments that its fields add."""
        second = f" && {clients.command(*self.then)}" if self.then else ""
        return (clients.command(*self.words).removeprefix(self.start) + second).strip()

    def command(self, clients: Clients, values: Values) -> str:
        arguments = [each.arguments(values[each.name]) for each in self.fields]
        last = [text for text in arguments if text.startswith("-- ")]
        others = [text for text in arguments if text not in last]
        return " ".join(filter(None, (self.start, *others, self.ending(clients), *last)))


Action = Callable[[Visit], Form]


def choices(option: str, names: Sequence[str]) -> dict[str, str]:
    """Map each name of a drop-down field to ``option NAME``, which it adds to the displayed command."""
    return {name: join([option, name]) for name in names}


def lines(value: str) -> list[str]:
    return [line.strip() for line in value.split("\n") if line.strip()]


def handle(visit: Visit, action: Action) -> Response:
    """Show an action's form, or run the action and redirect to its result.

    If the action fails, the response has the form again, with the error and everything that the user typed.
    """
    address = f"{visit.request.url.path}?{visit.request.url.query}"
    if visit.request.method != "POST":
        form = action(visit)
        others = [entry for entry in visit.session.forms.items() if entry[0] != address]
        visit.session.forms = dict([*others, (address, form)][-_OPEN_FORMS_MAX:])
        defaults = {each.name: each.default or next(iter(each.choices or ()), "") for each in form.fields}
        return _render(visit, form, defaults, None)
    # Many actions read from the pool to build their form. If that fails now, the form that the user has
    # filled in is shown again.
    opened: Form | None = visit.session.forms.get(address)
    try:
        opened = form = action(visit)
        values = _read_values(form, visit.form)
        _validate(form, values, visit.form)
        done = form.run({each.name: _resolve(each, values[each.name]) for each in form.fields})
    except EXPECTED as error:
        if opened is None:
            raise
        return _render(visit, opened, _read_values(opened, visit.form), visit.problem(error))
    visit.session.notice = Notice(done.text, form.command(visit.clients, values)) if done.text else None
    return RedirectResponse(done.location or form.back, 303)


def _render(visit: Visit, form: Form, values: dict[str, str], problem: Problem | None) -> Response:
    visit.title = form.title
    for each in form.fields:
        if each.kind == "certificates":  # any other text could be a private key
            values[each.name] = "\n".join(PEM_CERTIFICATE.findall(values[each.name]))
    status = problem.status if problem else 200
    return visit.render("form.html", status, form=form, values=values, problem=problem)


def _read_values(form: Form, sent: Values) -> dict[str, str]:
    values = {}
    for each in form.fields:
        value = sent.get(each.name, "").replace("\r\n", "\n")  # browsers send every line break as CRLF
        values[each.name] = _exact(sent, each.name) or value if each.kind == "secret" else value.strip()
    return values


def _exact(sent: Values, name: str) -> str:
    """Return the value that console.js has sent as JSON, in which browsers change no line end, or ""."""
    with suppress(ValueError, RecursionError):
        if isinstance(value := json.loads(sent.get(f"{name}_json", "")), str):
            return value.encode().decode()  # a lone surrogate has no UTF-8 form
    return ""


def _resolve(source: Field, value: str) -> str:
    # The value of a line's alias may contain a line break, so the action resolves lines itself.
    return value if source.kind == "lines" else source.aliases.get(value, value)


def _validate(form: Form, values: Values, sent: Values) -> None:
    confirmation = sent.get("confirm", "")
    if form.typed_confirmation and confirmation.strip() != form.typed_confirmation:
        raise InvalidField(
            f"this action must be confirmed by typing {form.typed_confirmation}", field="confirm"
        )
    if form.destructive and not confirmation:
        raise InvalidField("this action must be confirmed", field="confirm")
    for each in form.fields:
        if each.required and not values[each.name]:
            raise InvalidField(f"{each.label} is required", field=each.name)
        if each.kind == "secret" and "\n" in sent.get(each.name, ""):
            raise InvalidField(
                "a browser without JavaScript changes line ends: use the command below", field=each.name
            )
        if each.choices is not None and values[each.name] not in each.choices:
            raise InvalidField(f"{each.label} must be one of the listed choices", field=each.name)
