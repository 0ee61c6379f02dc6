"""The benchmarks of ``python -m tests.lab.ring_bench``. Each prints what it measured and how, and nothing else.

``ordering`` measures multicast messages, ``failover`` the time from a failure to the next view, ``corosync`` the
same with an installed corosync; ``report`` has rows and charts.
"""
