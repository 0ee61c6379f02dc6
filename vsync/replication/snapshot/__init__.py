"""A copy that outlives its program: ``file`` stores it on a ``disk``, and ``origin`` says whether it may continue.

``docs/design/replica-records.md`` explains the rules.
"""
