"""Compiles the generated methods of a dataclass when they are first used, instead of at import.

A partition defines about 300 dataclasses with up to six generated methods each, and calls few of them.
Compiling them all takes a quarter of its import time. The source text is still generated when the class is
defined, so nothing is read from disk later. After the first use, the class has the ordinary method.

This wraps a private function of :mod:`dataclasses`, which Python 3.13 removed. There it has no effect.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any, Final

_HOOK: Final = "_create_fn"
_create_method: Final = getattr(dataclasses, _HOOK, None)


class _DeferredMethod:
    """A descriptor that compiles a dataclass method on first use and replaces itself with the result.

    It needs no lock: if two threads compile the method at once, their results are equivalent.
    """

    def __init__(self, name: str, *arguments: Any, **options: Any) -> None:
        assert _create_method
        self.__name__ = name
        self._compile: Callable[[], FunctionType] = partial(_create_method, name, *arguments, **options)
        self._method: FunctionType | None = None

    def _compiled(self) -> FunctionType:
        if self._method is None:
            self._method = self._compile()
        return self._method

    def __get__(self, instance: object, owner: type) -> Any:
        method = self._compiled()
        for base in owner.__mro__:
            if vars(base).get(self.__name__) is self:
                method.__qualname__ = f"{base.__qualname__}.{self.__name__}"
                setattr(base, self.__name__, method)
        return method.__get__(instance, owner)

    def __call__(self, instance: object) -> Any:
        """Compile the deferred method and call it.

        Only ``__repr__`` needs this. The dataclasses module wraps that method in a recursion guard, which
        calls this object directly instead of looking it up on the class.
        """
        return self._compiled()(instance)


def install() -> None:
    """Make dataclasses that are defined after this call compile their generated methods on first use."""
    if _create_method:
        setattr(dataclasses, _HOOK, _DeferredMethod)


def uninstall() -> None:
    """Undo :func:`install`, so that new dataclasses compile their methods when they are defined.

    The methods of dataclasses that were defined earlier are still compiled on first use.
    """
    if _create_method:
        setattr(dataclasses, _HOOK, _create_method)
