"""Damages each kind of file of a node in each way, and checks that the pool copes or says what to do."""
