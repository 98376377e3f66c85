"""A process of 1.5 imports this module for its first control of a region, which may follow an upgrade."""

from hsm_pool.data_directory.node_settings import partition as partition  # noqa: PLC0414 - exported
