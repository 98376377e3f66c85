"""Implements payShield host commands. A partition imports this only if the Payment HSM is enabled.

- ``crypto/``: payment cryptography as pure functions.
- ``protocol/``: the table of host commands and their fields, and the parser that it drives.
- ``handlers/``: what each host command does.
- ``lmks.py``: how a local master key (LMK) encrypts the keys and PINs that hosts store.
- ``ceremonies.py`` and ``approvals.py``: changes to the LMKs, and the officers' signatures that they need.

Nothing here performs I/O. ``services/payment/`` stores the LMKs, and ``api/payment/`` serves the hosts.
"""
