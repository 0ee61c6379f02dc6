"""Measurements of the lock manager on real daemons: ``dlm bench``, ``python -m tests.lab.lock_bench.failover``."""
