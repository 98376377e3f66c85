"""Azure Policy in Resource Manager.

``definitions`` describes the built-in definitions and expands initiatives. ``assignments`` validates and
reads assignments. ``routes`` serves all three types, and ``enforcement`` checks writes of vaults and Managed
HSMs. The partitions enforce the rules for secrets, keys and certificates.
"""
