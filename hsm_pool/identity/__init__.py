"""The development token issuer and attestation authority, and the cache of an external issuer's keys."""
