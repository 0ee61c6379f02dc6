"""Power cuts and faults of disks, for the simulators of both stores: facts and replicated states.

``plan`` draws the cluster and its episodes, ``faults`` plays them on a ``stage`` with the steps of an ``operator``,
and ``guarantee`` derives from the faults when a loss is allowed.
"""
