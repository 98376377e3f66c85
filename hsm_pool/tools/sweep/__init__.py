"""Tests a user's program with one or two faults at a time, and presents the outcomes as a table.

``mhsm chaos --sweep`` runs a program once for each of its requests and each fault. ``requests`` reads what a
run sent, and ``cases`` and ``second_faults`` decide what to inject. ``judging`` has the rules for a case,
which use ``responses`` and ``writes``; ``causes`` explains a failure, and ``suspicions`` finds the warnings.
``run`` goes through the cases, ``jobs`` runs them side by side, ``program_runs`` drives one pool and the
program, and ``result`` collects the cases.

``mhsm chaos --service`` keeps one process running through the ``events``. ``service`` drives it, ``probing``
tracks its recovery, and ``service_result`` collects the cases.

Both use ``plan`` for their options, ``outcomes`` and ``table`` for their verdict, and ``report`` for their
files.
"""
