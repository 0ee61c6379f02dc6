"""Seeds for semaphores: callers with the real client meet crashes, suspensions, resizing and mixed releases.

``world`` makes the calls and judges them, and ``seeds`` plays the faults. The cluster and most faults are those of
``tests.lab.locks.facts``.
"""
