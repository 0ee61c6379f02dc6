"""Seeds for barriers: parties with the real client meet through crashes, partitions, pauses and mixed releases.

``parties`` makes the calls and judges their results, ``world`` starts them, and ``seeds`` plays the faults. The
cluster and most faults are those of ``tests.lab.locks.facts``.
"""
