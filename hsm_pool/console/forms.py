"""The forms through which the user changes the pool.

Each form shows the equivalent mhsm command. A destructive one also asks for confirmation.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from starlette.responses import RedirectResponse, Response

from hsm_pool.console.clients import Clients, split_operands
from hsm_pool.console.problems import EXPECTED
from hsm_pool.console.sessions import Notice
from hsm_pool.console.visit import Visit
from hsm_pool.errors import InvalidField

Values = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Field:
    """One input of a form."""

    name: str
    label: str
    option: str | None = None
    """The command-line option that takes this field's value.

    It is "" if the value is a positional argument, and None if the command does not show the value.
    """
    kind: Literal["text", "date", "number", "lines", "secret", "certificates"] = "text"
    """The type of the input.

    For "lines", the command repeats the option for each line. The values of "secret" and "certificates"
    fields are never sent back to the browser.
    """
    required: bool = False
    default: str = ""
    help: str = ""
    choices: Mapping[str, str] | None = None
    """For a drop-down list, maps each choice to the shell-quoted arguments that it adds to the command."""

    def arguments(self, value: str) -> str:
        """Return the shell-quoted arguments that a value of this field adds to the displayed command.

        console.js has the same logic, to update the command while the user types.
        """
        if self.choices is not None:
            return self.choices.get(value, "")
        if self.option is None:
            return ""
        values = lines(value) if self.kind == "lines" else [value] if value else []
        if not values and self.required:
            values = [self.name.upper()]
        option = "--" if not self.option and value.startswith("-") else self.option
        return " ".join(f"{option} {shlex.quote(each)}".lstrip() for each in values)


@dataclass(frozen=True, slots=True)
class Done:
    """The result of an action: a message for the user, and optionally the URL to redirect to.

    If ``location`` is empty, the browser returns to the form's ``back`` URL.
    """

    text: str
    location: str = ""


@dataclass(frozen=True, slots=True)
class Form:
    """A web form for one action, such as deleting a particular key.

    It has the input fields, the equivalent mhsm command, and the function that performs the action.
    """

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
        return shlex.join(split_operands(self.words)[0])

    def ending(self, clients: Clients) -> str:
        """Return the end of the form's equivalent mhsm command, after the arguments that its fields add."""
        second = f" && {clients.command(*self.then)}" if self.then else ""
        return (shlex.join([*clients.options(self.words), *split_operands(self.words)[1]]) + second).strip()

    def command(self, clients: Clients, values: Values) -> str:
        """Return the mhsm command line that does the same as submitting this form with ``values``."""
        arguments = [each.arguments(values[each.name]) for each in self.fields]
        last = [text for text in arguments if text.startswith("-- ")]
        others = [text for text in arguments if text not in last]
        return " ".join(filter(None, (self.start, *others, self.ending(clients), *last)))


Action = Callable[[Visit], Form]


def choices(option: str, names: Sequence[str]) -> dict[str, str]:
    """Build the choices of a drop-down field.

    Each name is mapped to the arguments ``option NAME``, which the form adds to the displayed mhsm command
    when the user selects that name.
    """
    return {name: shlex.join([option, name]) for name in names}


def lines(value: str) -> list[str]:
    """Split the text of a multi-line form field into lines, stripping whitespace and dropping blank lines."""
    return [line.strip() for line in value.split("\n") if line.strip()]


def handle(visit: Visit, action: Action) -> Response:
    """Show an action's form, or run the action and redirect to its result."""
    form = action(visit)
    visit.title = form.title
    values = {each.name: each.default or next(iter(each.choices or ()), "") for each in form.fields}
    problem = None
    if visit.request.method == "POST":
        values = {each.name: _submitted(each, visit.form) for each in form.fields}
        try:
            _validate(form, values, visit.form.get("confirm", ""))
            done = form.run(values)
        except EXPECTED as error:
            problem = visit.problem(error)
        else:
            visit.session.notice = Notice(done.text, form.command(visit.clients, values))
            return RedirectResponse(done.location or form.back, 303)
    status = problem.status if problem else 200
    return visit.render("form.html", status, form=form, values=values, problem=problem)


def _submitted(field: Field, form: Values) -> str:
    value = form.get(field.name, "").replace("\r\n", "\n")  # browsers send every line break as CRLF
    return value if field.kind == "secret" else value.strip()


def _validate(form: Form, values: Values, confirmation: str) -> None:
    if form.typed_confirmation and confirmation.strip() != form.typed_confirmation:
        raise InvalidField(
            f"this action must be confirmed by typing {form.typed_confirmation}", field="confirm"
        )
    if form.destructive and not confirmation:
        raise InvalidField("this action must be confirmed", field="confirm")
    for each in form.fields:
        if each.required and not values[each.name]:
            raise InvalidField(f"{each.label} is required", field=each.name)
        if each.choices is not None and values[each.name] not in each.choices:
            raise InvalidField(f"{each.label} must be one of the listed choices", field=each.name)
