"""Detects whether gevent or eventlet has replaced the process's threads with greenlets.

gRPC runs streams and futures on background threads, which wait in its C core. As a greenlet, such a thread
blocks the whole process. ``init_gevent()`` moves the waits to gevent's pool of ten native threads, which a
few idle streams can exhaust.

Do not cache the results: a server can patch a worker after the application has created its client.
"""

from __future__ import annotations

import sys
import threading


def are_active() -> bool:
    # Both libraries replace this built-in function when they patch threads.
    return threading.get_ident.__module__.startswith(("gevent.", "eventlet."))


def rpcs_block_process() -> bool:
    """Return whether nothing else runs during an RPC, so that only blocking unary RPCs are safe."""
    # gRPC has no public way to ask whether init_gevent() was called.
    return are_active() and not getattr(sys.modules.get("grpc._cython.cygrpc"), "g_gevent_activated", False)
