"""Builds the variables and files that direct a user's program to the simulated cloud."""
