"""A deterministic simulator of whole clusters.

The same seed always gives the same run, to the last byte of every frame. Reading order: ``simulator.cluster`` has
the API for tests, ``simulator.host`` one host with a production core, ``simulator.options`` the faults that are
drawn from a seed, ``faults.nemesis`` and ``simulator.run`` the course of a run. ``checkers`` collects what must
hold; ``docs/design/rules.md`` defines each rule. With ``simulator.plugin`` a service brings its own workload.
"""
