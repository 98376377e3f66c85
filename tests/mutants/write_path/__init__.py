"""Generated mutants of the code that encodes, encrypts and chains records."""
