"""The template functions that need no deployment."""

from hsm_pool.cloud.templates.signatures import Function

FUNCTIONS: dict[str, Function] = {}
