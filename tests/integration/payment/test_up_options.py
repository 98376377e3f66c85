"""The ``--payment`` options of ``mhsm up`` are stored for a stopped pool, or rejected without a change."""

from __future__ import annotations

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.pool.up.up_options import PaymentOptions
from hsm_pool.node.provisioning import payment_settings, ports
from hsm_pool.node.provisioning.layout import NewPool, provision
from tests.support.reserved_ports import reserved_ports
from tests.support.up_options import save


def test_the_options_are_stored_changed_and_rejected(tmp_path):
    directory = tmp_path / "pool"
    provision(directory, NewPool(attended=False, recoverable_days=90, etcd_binary="etcd"))
    before = ports.own_ports(directory)
    (free,) = reserved_ports(1, before)
    for given, message in (
        (PaymentOptions(payment_port=free), "need --payment"),
        (PaymentOptions(payment=True, payment_port=min(before)), "already uses"),
        (PaymentOptions(payment=True, payment_port=free, payment_plain_port=free), "already uses"),
    ):
        with pytest.raises(Failure, match=message):
            save(directory, payment=given)
    assert payment_settings.stored(directory) == [None] * 3

    save(directory, payment=PaymentOptions(payment=True, payment_plain_port=free))
    first, certificate = (
        payment_settings.stored(directory),
        (directory / "clients/payment-host.crt").read_bytes(),
    )
    assert len(ports.own_ports(directory) - before) == 5
    save(directory, payment=PaymentOptions(payment_header_bytes=0, payment_plain_port=0))
    changed = payment_settings.stored(directory)
    assert [(entry.endpoints, entry.header_bytes) for entry in changed] == [
        (entry.endpoints[:2], 0) for entry in first
    ]
    assert (directory / "clients/payment-host.crt").read_bytes() == certificate

    save(directory, payment=PaymentOptions(payment=False))
    assert ports.own_ports(directory) == before
