"""Tests a user's program with one or two faults at a time, and presents the outcomes as a table.

``mhsm chaos --sweep`` runs a program once for each of its requests and each fault. ``requests`` reads what a
run sent, and ``cases`` and ``second_faults`` decide what to inject. ``outcomes`` and ``suspicions`` judge
each case. ``run`` goes through the cases, ``program_runs`` drives the pool and the program, and ``result``
collects the cases.

``mhsm chaos --service`` keeps one process running through the ``events``. ``service`` drives it, ``probing``
tracks its recovery, and ``service_result`` collects the cases.

Both use ``plan`` for their options, ``table`` for their verdict, and ``report`` for their files.
"""
