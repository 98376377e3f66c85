"""The results that pytest-mhsm rebuilds behave like the full plugin's."""

import dataclasses
import json
import pickle

import pytest

from hsm_pool.seed.model import Applied, Change
from hsm_pool.testing.calls import AuditedCall
from hsm_pool.testing.plugin import records, remote, values
from hsm_pool.tools.chaos.result import FaultRecord

CALL = AuditedCall("SecretGet", "kv1", "a", 200, "client/application", {"time": 1})
FAULT = FaultRecord("kill-partition", "0", 1.0)


def transfer(value):
    def encode(record):
        return ["record", values.encode(records.describe(record), encode)]

    def decode(item):
        return item if isinstance(item, str) else records.rebuild(values.decode(item[1], decode))

    return values.decode(json.loads(json.dumps(values.encode(value, encode))), decode)


@pytest.mark.parametrize("record", [CALL, FAULT, Applied((Change("key", "k", "created"),), {})])
def test_a_copy_prints_converts_and_pickles_like_the_original(record):
    copy = transfer(record)
    assert repr(copy) == repr(record)
    assert dataclasses.asdict(copy) == dataclasses.asdict(record)
    assert pickle.loads(pickle.dumps(copy)) == copy  # noqa: S301


def test_calls_are_compared_without_their_audit_record():
    calls = [CALL, dataclasses.replace(CALL, record={"time": 2}), dataclasses.replace(CALL, status=403)]
    assert len(set(transfer(calls))) == 2


def test_a_live_list_follows_the_server_until_its_last_refresh():
    served = []
    faults = remote._LiveList(lambda: transfer(served))
    assert faults == []
    served.append(dataclasses.replace(FAULT))
    (first,) = faults
    served[0].ended = 2.0
    faults.refresh(is_last=True)
    served.append(FAULT)
    assert faults == [first]
    assert (first.ended, first.had_victims) == (2.0, True)
