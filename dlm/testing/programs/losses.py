"""Why has a program lost a kept lock that nobody took from it? Only the counts of a run use this; it is no rule."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.session.keeping.kept import Kept

if TYPE_CHECKING:
    from dlm.testing.programs.program import Program

__all__ = ["cause"]


def cause(program: Program, kept: Kept) -> str:
    """Return the first cause that fits, at the moment of the loss."""
    world, now = program.world, program.process.scheduler.now
    lease = world.cluster.options.timing.lease
    since = now - kept.keep_us - lease  # its last lease began about then
    if program.stopped_until > since:
        return "the holder was stopped"
    if not kept.place.until:
        return "healthy, the table no longer had it"
    if program.clock() < kept.place.until:
        return "healthy, its daemon closed the connection"
    doors = [door for door in world.doors.values() if door.open and program.node in (None, door.node)]
    serving = [door for door in doors if door.gives_leases() and not door.node.paused and not door.node.leaving]
    if not doors:
        return "healthy, no daemon ran for it"
    if not serving:
        return "healthy, no node gave it a lease"
    if all(door.without_lease_at > now - lease for door in serving):
        return "healthy, a node came back too late"
    return "healthy, its cable was cut" if program.cut_at > since - lease else "healthy, it found a node too late"
