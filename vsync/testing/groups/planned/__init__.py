"""Replicated state under planned operations: restarts of daemons, deploys, and callbacks that raise.

``program`` drives one replica as the library does, ``workload`` makes the programs call, ``operations`` plays the
operator, and ``ledger`` has the rules.
"""
