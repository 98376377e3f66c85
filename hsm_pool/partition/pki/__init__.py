"""X.509 certificates and their file formats: issuance, parsing, PEM and PFX."""
