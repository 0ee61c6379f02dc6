"""Replicated state in the simulator. The programs run the library's own driver, under virtual time.

``runtime`` and ``connection`` stand in for threads and sockets. ``program`` is one user of the library, ``state``
what it replicates, and ``workload`` makes the programs call. ``operations`` plays the operator, ``churn`` lets
programs come and go at random, and ``ledger`` has the rules.
"""
