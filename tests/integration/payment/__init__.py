"""The Payment HSM: public vectors, independent libraries as oracles, each command, and a real pool."""
