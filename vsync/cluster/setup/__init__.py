"""The work of the commands that make, move and remove the node of a host: ``init``, ``join``, ``up`` and others.

Each step can be repeated, and the configuration file is written last. So the same command finishes what was cut
off.
"""
