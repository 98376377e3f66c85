"""Runs ``mhsm pytest-server``, and represents its objects in the test process."""

from __future__ import annotations

import os
import subprocess
import threading
import warnings
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module, metadata
from pathlib import Path
from queue import Empty
from typing import IO, Any, Final

from . import SimulatorError, host_files, records, values
from .channel import Channel, Message
from .launcher import Launcher

__tracebackhide__ = True

_CALL_SECONDS: Final = 600.0
_START_SECONDS: Final = 4 * 3600.0
"""Above the server's own limit for starting a pool, which MHSM_START_TIMEOUT can raise to three hours."""
_EXIT_SECONDS: Final = 30.0
_LOG_LINES_MAX: Final = 20
_LOG_LINE_BYTES_MAX: Final = 4096


class Server:
    """The simulator's process, which ends when this object is closed or this process dies."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._owner = os.getpid()
        self._log: deque[str] = deque(maxlen=_LOG_LINES_MAX)
        try:
            self._process = subprocess.Popen(
                launcher.command,
                env=launcher.environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                # Ctrl-C must not end it before the fixtures' teardown.
                start_new_session=True,
                creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
            )
        except OSError as error:
            raise SimulatorError(f"{launcher.command[0]}: {error.strerror}. {launcher.remedy}") from None
        assert self._process.stdin
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=partial(_detach, self._process.stdin))
        self._channel = Channel(self._process.stdin, _respond_with_file)
        threading.Thread(target=self._channel.receive, args=(self._process.stdout,), daemon=True).start()
        self._logger = threading.Thread(target=self._copy_log, args=(self._process.stderr,), daemon=True)
        self._logger.start()

    def connect(self) -> Any:
        """Check the server's version, and return its Session."""
        greeting = None
        with suppress(Empty):
            greeting = self._channel.greeting.get(timeout=self._launcher.start_seconds)
        if not greeting or "version" not in greeting:
            raise self._failure(f"did not start, or is older than this plugin. {self._launcher.remedy}")
        if (found := greeting["version"]) != (needed := _plugin_version()):
            raise self._failure(
                f"has version {found}, but this plugin needs {needed}. {self._launcher.remedy}"
            )
        return self._decode(greeting["session"])

    def call(self, target: int, member: str, /, *arguments: Any, **options: Any) -> Any:
        """Call a method of one of the server's objects, or read its attribute."""
        if os.getpid() != self._owner:
            raise SimulatorError(f"{member} cannot be used in a forked process; use a thread instead")
        encoded = values.encode((arguments, options), _reference)
        request = {"target": target, "member": member, "arguments": encoded}
        if self._launcher.is_local:
            with suppress(OSError):  # a test may have removed the current directory
                request["directory"] = str(Path.cwd())
        seconds = min(_CALL_SECONDS + (options.get("timeout_seconds") or 0), _START_SECONDS)
        if member == "start":
            seconds = _START_SECONDS
        try:
            response = self._channel.call(request, seconds)
        except Empty:
            raise self._failure(f"did not complete {member} in {seconds:.0f} s. Run pytest again") from None
        if response is None:
            raise self._failure("has ended. Run pytest again")
        for category, text in response["warnings"]:
            warnings.warn(text, type(category, (UserWarning,), {}), stacklevel=2)
        return values.result_of(response, self._decode)

    def release(self, target: int) -> None:
        self._channel.send({"id": None, "request": {"release": target}})

    def close(self) -> None:
        self._channel.close()
        # The timeout of wait() never expires under a frozen clock, but a timer does.
        killer = threading.Timer(_EXIT_SECONDS, self._process.kill)
        killer.start()
        try:
            self._process.wait(2 * _EXIT_SECONDS)
        finally:
            killer.cancel()
        self._logger.join(1)

    def _failure(self, problem: str) -> SimulatorError:
        self.close()
        ending = f"It exited with code {self._process.returncode}."
        return SimulatorError("\n".join([f"{self._launcher.command[0]} {problem}.", ending, *self._log]))

    def _copy_log(self, stream: IO[bytes]) -> None:
        """Copy the server's messages to the running test's captured output, and keep the latest."""
        with stream:
            while line := stream.readline(_LOG_LINE_BYTES_MAX):
                self._log.append(line.decode(errors="replace").rstrip())
                with suppress(OSError):
                    os.write(2, line)

    def _decode(self, value: Any) -> Any:
        match value:
            case ["record", fields]:
                return records.rebuild(values.decode(fields, self._decode))
            case ["credential", content]:
                kind, arguments, options = values.decode(content, self._decode)
                return getattr(import_module("azure.identity"), kind)(*arguments, **options)
            case ["object", description]:
                return _Remote(self, *description)
            case ["function", description]:
                return _Remote(self, *description).call
            case ["live list", read]:
                return _LiveList(self._decode(read))
            case ["block", description]:
                return _block(_Remote(self, *description))
        return self._launcher.localize(value)


@dataclass(repr=False, eq=False)
class _Remote:
    """Forwards the public members of an object in the server."""

    _server: Server
    _number: int
    _text: str
    _methods: list[str]
    _cached: list[str]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        if name in self._methods:
            return lambda *arguments, **options: self._server.call(self._number, name, *arguments, **options)
        value = self._server.call(self._number, name)
        if name in self._cached:
            setattr(self, name, value)
        return value

    def __repr__(self) -> str:
        return self._text

    def __del__(self) -> None:
        self._server.release(self._number)


def _plugin_version() -> str:
    return metadata.version("pytest-mhsm" if __package__ == "pytest_mhsm" else "mhsm-pool-simulator")


def _detach(pipe: IO[bytes]) -> None:
    """A forked worker would keep the server running, and its faults held, after the test is killed."""
    if not pipe.closed:
        nothing = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nothing, pipe.fileno(), inheritable=False)
        os.close(nothing)


def _reference(value: object) -> Any:
    if isinstance(value, _Remote):
        return ["object", value._number]
    raise TypeError(f"a value of type {type(value).__name__} cannot be passed to the simulator")


def _after_refresh(method: Callable[..., Any]) -> Any:
    def call(items: _LiveList, *arguments: Any) -> Any:
        items.refresh()
        return method(items, *arguments)

    return call


class _LiveList(list[Any]):  # noqa: PLW1641 - lists are unhashable
    """A list of records, which the server may append to and update until its block ends."""

    def __init__(self, read: Callable[[], list[Any]]) -> None:
        self._read: Callable[[], list[Any]] | None = read

    def refresh(self, *, is_last: bool = False) -> None:
        if read := self._read:
            current = read()
            known = list.copy(self)
            for old, new in zip(known, current, strict=False):
                vars(old).update(vars(new))  # the test may hold a reference
            self[len(known) :] = current[len(known) :]
        if is_last:
            self._read = None

    __add__ = _after_refresh(list.__add__)
    __contains__ = _after_refresh(list.__contains__)
    __eq__ = _after_refresh(list.__eq__)
    __getitem__ = _after_refresh(list.__getitem__)
    __iter__ = _after_refresh(list.__iter__)
    __len__ = _after_refresh(list.__len__)
    __ne__ = _after_refresh(list.__ne__)
    __repr__ = _after_refresh(list.__repr__)
    __reversed__ = _after_refresh(list.__reversed__)
    copy = _after_refresh(list.copy)


@contextmanager
def _block(manager: _Remote) -> Iterator[Any]:
    value = manager.enter()
    try:
        yield value
    except BaseException:
        manager.leave(failed=True)
        raise
    manager.leave(failed=False)
    if isinstance(value, _LiveList):
        value.refresh(is_last=True)


def _respond_with_file(request: Message) -> Message:
    """Give a seed's file to a server that has another file system."""
    return values.respond(partial(host_files.read, **request), _reference)
