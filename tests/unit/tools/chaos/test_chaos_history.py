"""Recording and replay of histories."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from hsm_pool.tools.chaos.checkers import linearizability
from hsm_pool.tools.chaos.checkers.history import History, load
from hsm_pool.tools.chaos.checkers.key_life_cycle import KEY_LIFE_CYCLE
from hsm_pool.tools.chaos.checkers.linearizability import Operation, Verdict, check


def _history() -> History:
    return History(7, "python -m pytest tests/chaos --seed 7")


def test_outcomes() -> None:
    history = _history()
    create = history.invoke(1, "a", ("create", True))
    sign = history.invoke(2, "a", ("sign",))
    refused = history.invoke(3, "a", ("sign",))
    in_progress = history.invoke(4, "a", ("get",))
    history.discard(refused)
    history.unknown(sign)
    history.complete(create, ("ok", "v1"))
    first, second, third = history.operations()
    assert (first.process, first.key, first.operation, first.result) == (
        1,
        "a",
        ("create", True),
        ("ok", "v1"),
    )
    assert first.returned_at is not None
    assert first.invoked_at <= second.invoked_at <= third.invoked_at <= first.returned_at
    assert (second.returned_at, second.result, third.returned_at) == (None, None, None)
    history.complete(in_progress, ("ok", "v1", True))
    assert history.operations()[2].result == ("ok", "v1", True)


def test_a_call_ends_once() -> None:
    history = _history()
    token = history.invoke(1, "a", ("sign",))
    with pytest.raises(ValueError, match="result"):
        history.complete(token, None)
    history.unknown(token)
    for end in (history.unknown, history.discard, lambda number: history.complete(number, ("ok", "v1"))):
        with pytest.raises(ValueError, match="no call in progress"):
            end(token)
    with pytest.raises(ValueError, match="no call in progress"):
        history.unknown(99)


def test_many_threads() -> None:
    """A lock-protected counter is linearizable, so calls apart in time are in the order of their numbers."""
    history, lock, values = _history(), threading.Lock(), iter(range(10**6))
    together = threading.Barrier(8)

    def client(process: int) -> None:
        together.wait(60)
        for _ in range(250):
            token = history.invoke(process, "counter", ("next",))
            with lock:
                value = next(values)
            history.complete(token, value + 1)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(client, range(8)))
    operations = history.operations()
    assert sorted(operation.result for operation in operations) == list(range(1, 2001))  # type: ignore[type-var]
    # No operation returned before one with a smaller number was invoked.
    latest_invocation = 0
    for operation in sorted(operations, key=lambda operation: operation.result):  # type: ignore[return-value,arg-type]
        assert operation.returned_at is not None
        assert operation.returned_at >= latest_invocation
        latest_invocation = max(latest_invocation, operation.invoked_at)


def _record(*, stale: bool) -> History:
    history = _history()
    for operation, result in (
        (("create", True), ("ok", "v1")),
        (("update", False), ("ok", "v1")),
        (("sign",), ("ok", "v1") if stale else ("error", "KEY_NOT_USABLE")),
        (("delete",), None),
    ):
        token = history.invoke(1, "a", operation)
        if result is not None:
            history.complete(token, result)
    return history


def test_dump_and_load_keep_everything(tmp_path: Path) -> None:
    history, path = _record(stale=False), tmp_path / "history.jsonl"
    history.dump(path)
    recorded = load(path)
    assert list(recorded.operations) == history.operations()
    assert (recorded.seed, recorded.replay_command) == (7, history.replay_command)
    assert check(recorded.operations, KEY_LIFE_CYCLE).verdict is Verdict.VALID


HEADER = json.dumps({"format_version": 1, "seed": 1, "replay_command": "x"})


@pytest.mark.parametrize(
    "text",
    [
        "",
        "nonsense",
        "[]",
        "{}",
        HEADER.replace("1", "2", 1),
        HEADER + "\n{}",
        HEADER + '\n{"process": 1, "surprise": 2}',
        HEADER + "\n3",
        HEADER
        + '\n{"process":1,"key":"a","invoked_at":5,"returned_at":4,"operation":["get"],"result":["ok"]}',
        HEADER + '\n{"process":1,"key":"a","invoked_at":5',
    ],
)
def test_g8_a_broken_file_is_refused(tmp_path: Path, text: str) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(text)
    with pytest.raises(ValueError, match="history"):
        load(path)


@pytest.mark.exhaustive
@pytest.mark.parametrize(("stale", "code", "word"), [(False, 0, "valid"), (True, 1, "invalid")])
def test_replay_from_the_command_line(tmp_path: Path, stale: bool, code: int, word: str) -> None:
    path = tmp_path / "history.jsonl"
    _record(stale=stale).dump(path)
    replayed = subprocess.run(
        [sys.executable, "-m", "hsm_pool.cli", "chaos", "--judge", str(path)],
        cwd=Path(__file__).parents[4],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert replayed.returncode == code, replayed.stderr
    assert replayed.stdout.startswith(f"{word}: ")
    assert "to reproduce: python -m pytest" in replayed.stdout
    assert ("stuck: client 1 ('sign',) -> ('ok', 'v1')" in replayed.stdout) == stale


def _line(**fields: object) -> str:
    usual = {"process": 1, "key": "a", "invoked_at": 1, "returned_at": 2, "operation": ["get"]}
    return json.dumps({**usual, "result": ["error", "KEY_NOT_FOUND"], **fields})


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("[" * 1020, "is nested too deeply|is not a JSON object"),
        ("[" * 100_000, "has more than 1024 bytes"),
        (_line(key=["a"]), "key has the wrong type"),
        (_line(invoked_at="1"), "invoked_at has the wrong type"),
        (_line(operation=[]), "operation must be"),
        (_line(operation=["create"]), "operation must be"),
        (_line(operation=["update", {}]), "operation must be"),
        (_line(result=["ok"]), "result is not"),
        (_line(result=["error", "OTHER"]), "result is not"),
    ],
    ids=lambda value: value[-50:],
)
def test_g8_a_line_that_cannot_be_judged_is_named(tmp_path: Path, line: str, message: str) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("\n".join([HEADER, _line(), line]))
    with pytest.raises(ValueError, match=f"line 3:? ({message})"):
        load(path)


@pytest.mark.parametrize("verb", ["get", "create"])
def test_g8_judging_a_long_history_has_bounded_memory(verb: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each configuration holds a bit per operation and the key's versions, so their number is no bound."""
    operations = [
        Operation(1, "a", 2 * at, 2 * at + 1, ("create", False), ("ok", f"v{at}"))
        if verb == "create"
        else Operation(1, "a", 2 * at, 2 * at + 1, ("get",), ("error", "KEY_NOT_FOUND"))
        for at in range(600 if verb == "create" else 3000)
    ]
    assert check(operations, KEY_LIFE_CYCLE, 600).verdict is Verdict.VALID
    monkeypatch.setattr(linearizability, "MEMORY_BYTES_MAX", 1024 * 1024)
    assert check(operations, KEY_LIFE_CYCLE, 600).verdict is Verdict.UNKNOWN
