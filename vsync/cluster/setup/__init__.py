"""``vsync init`` and ``vsync join``: they make a node of this host.

Each step can be repeated, and the configuration file is written last. So the same command finishes what was cut
off.
"""
