"""Marks the requests of a tool that only observes a test, so that they neither get nor use up a fault.

The mark has no effect on authorization, and only a testing pool reads it.
"""

from typing import Final

USER_AGENT: Final = "mhsm-observer"
"""For REST. The cloud process forwards this header to the partitions."""
METADATA: Final = (USER_AGENT, "1")
"""For gRPC, which does not let a call set its user agent."""
