"""Starts a new development pool from one interpreter, so that its processes import their modules only once.

``mhsm up`` runs ``node.template``, which imports the code, forks ``spares`` and becomes the supervisor. A
spare waits for a ``launch`` request, and ``process_setup`` then does the work of setpriv(1) and execve(2).
If any step fails, a new interpreter runs the command instead. See docs/concepts/hardening.md.
"""
