"""The steps of a history, by topic.

Each module has ``STEPS``, whose functions take the world, a node and the step's argument, and ``procedure``,
which generates the steps of one operator's task. A step may return a more exact name under which to count it.
"""
