"""Diagnoses a pool for ``mhsm status``, ``mhsm up`` and the console, which only format the result.

``inspection`` collects the ``observations``. ``diagnosis`` is a pure function that turns them into ranked
``findings``, with the rules in ``checks``. The other modules each collect one kind of observation.
"""
