"""The swarm: short simulated runs, each with another small part of all that a lock manager can be asked to do.

    python -m tests.lab.locks.swarm --seeds 1..2000 --jobs 2     hunt
    python -m tests.lab.locks.swarm --seed 7                     repeat one seed, and show its plan
    python -m tests.lab.locks.swarm --full-stops --seeds 1..2000 each seed restarts all nodes, or a majority
    python -m tests.lab.locks.swarm.coverage                     the statements that 300 seeds do not reach
    python -m tests.lab.locks.swarm.mutants                      how often seeds find known faults

A seed that used everything would spend its time on a few common paths. So each one draws a ``plan``.
"""
