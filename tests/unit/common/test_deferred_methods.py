"""Dataclasses with deferred methods behave as ordinary ones do."""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from types import FunctionType

import pytest

from hsm_pool.common import deferred_methods


@pytest.fixture(autouse=True)
def _deferred() -> Iterator[None]:
    deferred_methods.install()
    yield
    deferred_methods.uninstall()


def test_generated_methods_work_on_first_use() -> None:
    @dataclass(frozen=True, slots=True, order=True)
    class Key:
        """A dataclass with every generated method."""

        name: str
        material: bytes = field(default=b"secret", repr=False)

    key = Key("a")
    assert repr(key).endswith("Key(name='a')")
    assert key == Key("a", b"secret") != Key("a", b"other")
    assert hash(key) == hash(("a", b"secret"))
    assert key < dataclasses.replace(key, name="b")
    with pytest.raises(dataclasses.FrozenInstanceError):
        key.name = "b"  # type: ignore[misc]
    with pytest.raises(dataclasses.FrozenInstanceError):
        del key.name
    with pytest.raises(TypeError, match=r"Key\.__init__\(\) missing"):
        Key()  # type: ignore[call-arg]


def test_classes_with_the_same_field_name_keep_their_own_defaults() -> None:
    @dataclass
    class First:
        """Compiled after Second is defined."""

        values: object = field(default_factory=list)

    @dataclass
    class Second:
        """Has another factory."""

        values: object = field(default_factory=dict)

    assert (First().values, Second().values) == ([], {})


def test_a_method_is_compiled_once_into_the_class_that_defines_it() -> None:
    @dataclass
    class Base:
        """First used through its subclass."""

        size: int

    class Derived(Base):
        pass

    assert isinstance(vars(Base)["__init__"], FunctionType) == (sys.version_info >= (3, 13))
    assert Derived(1).size == 1
    assert isinstance(vars(Base)["__init__"], FunctionType)
    assert "__init__" not in vars(Derived)
    assert list(inspect.signature(Base).parameters) == ["size"]
