"""The calls that each server runs. As an application would, this module creates its client at import."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool

if os.environ["INIT_GEVENT"]:
    from grpc.experimental.gevent import init_gevent

    init_gevent()

KEY = os.environ["KEY_NAME"]
calls.ATTEMPT_SECONDS.update(crypto=600.0, mutation=600.0)
pool = Pool.connect(os.environ["MHSM_DATA_DIR"], timeout_seconds=60.0)


def create_and_sign(_=None):
    key = pool.create_key(KEY, key_type="EC", curve="P-256")
    for _ in range(15):
        pool.verify(key.name, "ES256", bytes(32), pool.sign(key.name, "ES256", bytes(32)))
        time.sleep(0.001)  # lets other greenlets run


def run():
    """Create four versions of the key, three of them while the first partition is paused."""
    create_and_sign()
    partition = pool.connection.partitions[0].process_ids["partition"]
    os.kill(partition, signal.SIGSTOP)
    try:
        with ThreadPoolExecutor(3) as threads:
            list(threads.map(create_and_sign, range(3)))
    finally:
        os.kill(partition, signal.SIGCONT)
    print("workload passed", flush=True)


def application(_environment, start_response):
    run()
    start_response("204 No Content", [])
    return []
