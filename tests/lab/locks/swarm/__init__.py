"""The swarm: short simulated runs, each with another small part of all that a lock manager can be asked to do.

A seed that used everything would spend its time on a few common paths. So each one draws a ``plan``.
"""
