"""The names whose value blocks belong to recipes."""

from __future__ import annotations

from tests.lab.locks.simulated_clients import split_name

JOB, SPARE_JOB = b"job", b"spare job"  #: the second one is also reset, so ONCE does not apply to it
LONG_JOB = b"job of "  #: the start of the names of jobs that outlast an outage


def has_recipes_value(name: bytes) -> bool:
    """True if a recipe keeps its own data in this value block. The rule VALUE expects a writer's fence there."""
    last = split_name(name)[1]
    return last in (JOB, SPARE_JOB) or last.startswith(LONG_JOB) or name.endswith((b"/leader", b"/counter"))
