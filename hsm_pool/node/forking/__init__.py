"""Starts a new development pool from one interpreter, so that its processes import their modules only once.

``mhsm up`` runs ``node.preloader``, which imports the code, creates ``idle_forks`` and becomes the
supervisor. An idle fork waits for a ``launch`` request, and ``process_setup`` then does the work of
setpriv(1) and execve(2). If any step fails, a new interpreter runs the command instead. See
docs/concepts/hardening.md.
"""
