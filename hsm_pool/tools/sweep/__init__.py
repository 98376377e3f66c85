"""``mhsm chaos --sweep``: runs a program once for each of its requests and each fault.

``requests`` reads what a run sent, ``cases`` decides what to inject, and ``outcomes`` judges each case.
``run`` drives the pool and the program, and ``result`` and ``report`` present the outcomes.
"""
