"""Measurements of the lock manager on real daemons. ``docs/benchmarks.md`` lists the programs."""
