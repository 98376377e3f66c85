"""Runs the same user actions on pools of two versions, under the same faults, and compares the outcomes."""
