"""Replicas with snapshot files, while everything is stopped and started again.

``volume`` is a program's disk, ``world`` has the programs, ``stops`` plays the operator, and ``ledger`` has the
rules.
"""
