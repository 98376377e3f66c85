"""Commands for testing, firmware, PKCS #11, API descriptions and help."""
