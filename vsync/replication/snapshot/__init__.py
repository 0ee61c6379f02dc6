"""A copy that outlives its program: ``file`` stores it on a ``disk``, and ``origin`` says whether it may continue.

``directory`` chooses among the files of several workers. ``docs/design/replica-records.md`` explains the rules.
"""
