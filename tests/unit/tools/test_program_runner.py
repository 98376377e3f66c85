"""The runner separates a service's output during an event from its earlier output."""

from __future__ import annotations

import subprocess

import pytest

from hsm_pool.tools.harness.program_runner import EVENT_START, _Output
from tests.support.running_pool import until


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        (["ab", "c"], "ab|c"),
        (["ab", ""], "ab|"),
        (["", "a"], "a"),
        (["a", "b", "c"], "ab|c"),
        (["x" * 50, "xx"], "..." + "x" * 37 + "|xx"),
        (["a", "x" * 50], "..." + "x" * 40),
    ],
)
def test_output_of_earlier_events_is_marked(events, expected):
    """Each letter is one line."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as service:
        output = _Output(service)
        for letters in events:
            output.mark()
            printed = "".join(f"{letter}\n" for letter in letters).encode()
            service.stdin.write(printed)
            until(lambda printed=printed: output._tail == printed, 10, "the output is read")
        service.stdin.close()
        output.join()
    assert output.tail.replace(EVENT_START, "|").replace("\n", "") == expected


def test_an_error_before_a_long_trace_is_retained():
    script = "echo 'RestError: denied'; yes '    at frame' | head -n 100"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE) as program:
        output = _Output(program)
        output.join()
    assert output.tail.startswith("RestError: denied\n...\n    at frame")
