"""The error for an invalid template."""

from __future__ import annotations


class TemplateError(Exception):
    """A template is invalid or exceeds a limit. The message never contains a value, which could be secret.

    Attributes:
        message: The cause, without the place.
        place: A path such as ``resources[0].name``. If it is empty, the evaluator fills it in.
        code: Azure's error code.
    """

    def __init__(self, message: str, place: str = "", code: str = "InvalidTemplate") -> None:
        super().__init__(message)
        self.message = message
        self.place = place
        self.code = code

    def __str__(self) -> str:
        return f"{self.place}: {self.message}" if self.place else self.message
