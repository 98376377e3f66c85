"""Handlers that implement the payShield host commands. ``dispatch.py`` maps command codes to handlers.

A handler gets a :class:`.session.Session` with the parsed request, and returns the fields of its response.
"""
