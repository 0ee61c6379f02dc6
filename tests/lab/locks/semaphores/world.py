"""The cluster of a seed, whose programs share a semaphore. The rules for holders and fences judge each permit.

PERMIT-LIMIT  The number of a permit is below the size that its caller has named.
PERMIT-HANG   In a calm cluster, each caller gets a permit once the holders have released theirs or have died.
PERMIT-SAVED  A saved table has no anchor and no request for a permit, because the last release expects none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from dlm import errors
from dlm.client.aio.recipes import AsyncPermit, AsyncSemaphore
from dlm.node.locks.handles import Handle
from dlm.node.service import DlmService
from dlm.protocol.modes import PERMIT
from dlm.protocol.permits import MISMATCH, Size
from dlm.table.grants.permits import ANCHOR
from dlm.table.table import Table
from dlm.types.locks import Mode
from tests.lab.locks.facts import world as facts
from tests.lab.locks.facts.plan import Plan
from tests.lab.locks.programs.plugin import USERS
from tests.lab.locks.programs.process import SECOND, Interrupted
from tests.lab.locks.programs.program import Program
from tests.lab.ring.simulator.host import SimNode
from vsync.service import Service
from vsync.testing.evs_views import Violation
from vsync.types.views import ClusterConfig

EXPECTED = (Interrupted, errors.LockTimeout, errors.LockLost, errors.NotConnected)


@dataclass(eq=False)
class Use:
    """One call of ``acquire``. Without ``hold_us``, it has its permit until ``World.release``."""

    size: Size
    name: str = "s"
    timeout: float | None = None
    cancel_us: int | None = None
    hold_us: int | None = None
    keep: bool | None = None
    max_hold: float | None = None
    permit: AsyncPermit | None = None
    outcome: str = ""  #: ``ok``, or the code or class of its exception


class World(facts.World):
    """Its random calls are uses of one semaphore."""

    prefix = "PERMIT"

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        self.callers: list[Program] = []
        self._programs: dict[Use, Program] = {}
        super().__init__(plan, trace)
        self.permits = self.rng.choice([1, 2, 3])
        self._resizing_share = self.rng.choice([0, 0.3])

    # -- hooks of the simulator

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """Most seeds have the default answer. Only then does an overdue permit stay until somebody wants it."""
        sections: dict[str, Any] = {"remote": {}} if self.plan.remote else {}
        if self.plan.options.seed % 4:
            sections["dlm"] = {"lockspace": {"default": {"answer": "stable"}}}
        self.lockers[config.node] = DlmService(replace(config, sections=sections))
        return (self.lockers[config.node],)

    def started(self, node: SimNode) -> None:
        """Count the requests that it repeats, and look into the table that it has saved."""
        super().started(node)
        replies = self.lockers[node.id].replies
        repeat = replies.repeat_permit

        def counted(handle: Handle) -> None:
            self.met["void request repeated"] += 1
            repeat(handle)

        replies.repeat_permit = counted
        if (saved := self.lockers[node.id].saving.table) is not None:
            sum(saved.load(table := Table(node.id)))
            self.met["saved table read"] += 1
            _require_plain(table, f"the saved table of node {node.id}")

    def close(self) -> None:
        """End the callers too."""
        super().close()
        for program in self.callers:
            program.kill()

    # -- calls

    def burst(self, hosts: Sequence[SimNode] = ()) -> None:
        """Start a few calls within some milliseconds."""
        if self.callers and self.rng.random() < 0.3:
            self._lock_directly(self.rng.choice(self.callers))
        for _ in range(self.rng.randint(3, 8)):
            self.cluster.scheduler.after(self.rng.randint(0, 8_000), self._random_call, hosts)

    def _lock_directly(self, program: Program) -> None:
        """Lock the gate or a permit for a moment, as the last release can. A new name becomes private."""
        name = self.rng.choice(["s/permits", "s/permits", "s/permits/0"])

        async def lock() -> None:
            with suppress(Interrupted, errors.DLMError):
                call = program.client.acquire(name, Mode.EX, cache=False)
                (await program.process.interrupted_after(self.timing.lease, call))._abandon()

        if program.process.alive:
            program.process.spawn(lock)

    def _random_call(self, hosts: Sequence[SimNode]) -> None:
        rng, lease = self.rng, self.timing.lease
        is_resized = rng.random() < self._resizing_share
        use = Use(
            Size(rng.randint(1, self.permits + 2) if is_resized else self.permits, is_resized),
            timeout=rng.choice([None, None, None, 0, rng.randint(1, 8_000) / SECOND, lease / SECOND]),
            cancel_us=rng.randint(1, rng.choice([100, 10_000])) if rng.random() < 0.25 else None,
            hold_us=rng.randint(1, rng.choice([1_000, 5_000, 5_000, lease])),
            keep=rng.choice([None, None, True]),
            max_hold=rng.randint(1, lease) / SECOND if rng.random() < 0.1 else None,
        )
        self.start_use(use, rng.choice(hosts or self.running() or list(self.cluster.nodes.values())))

    def start_use(self, use: Use, home: SimNode) -> Use:
        """Start a call in a program of this host, or in a remote one."""
        known = [each for each in self.callers if each.node is home and each.process.alive]
        if not known or self.rng.random() < 0.3:
            is_remote = self.plan.remote and use.hold_us is not None and self.rng.random() < 0.3
            known = [self.programs.start(home, remote=is_remote, uid=USERS[0])]
            self.callers += known
        program = self._programs[use] = self.calls[use] = self.rng.choice(known)
        self.say(f"{program} starts {use}")
        program.process.spawn(lambda: self._use(program, use))
        return use

    async def _use(self, program: Program, use: Use) -> None:
        semaphore = AsyncSemaphore(
            program.client, use.name, use.size.permits, None, use.keep, use.size[1], use.max_hold
        )
        call = semaphore.acquire(use.timeout)
        try:
            permit = await (program.process.interrupted_after(use.cancel_us, call) if use.cancel_us else call)
            self._granted(program, use, permit)
            if use.hold_us is not None:
                await program.process.sleep(use.hold_us)
                await permit.release()
        except EXPECTED as error:
            use.outcome = type(error).__name__
        except errors.InvalidRequest as error:
            if error.code != "draining" and (error.code != MISMATCH or use.hold_us is not None):
                raise
            use.outcome = error.code
        self.met[f"call: {use.outcome}"] += 1
        self.say(f"{program} has ended {use}")
        self.calls.pop(use, None)

    def _granted(self, program: Program, use: Use, permit: AsyncPermit) -> None:
        use.permit, use.outcome = permit, "ok"
        self.say(f"{program} has {permit}")
        self.met["granted beyond the usual size"] += permit.number >= self.permits
        if permit.number >= use.size.permits:
            raise Violation("PERMIT-LIMIT", f"{program} has {permit}, but has asked for {use.size}")
        program.got(permit.held, use.max_hold)
        self._step("told")
        self.check()

    def release(self, use: Use) -> None:
        """End a use that has no ``hold_us``."""

        async def abandon() -> None:
            if use.permit is not None:
                use.permit._abandon()

        self._programs[use].process.spawn(abandon)

    def kill_caller(self, program: Program) -> None:
        """Kill a program in the middle of its calls."""
        program.kill()
        self.calls = {call: owner for call, owner in self.calls.items() if owner is not program}


def _require_plain(table: Table, where: str) -> None:
    if ANCHOR in table.waits.locks or any(
        lock.flags & PERMIT for own in table.waits.queued.values() for lock in own
    ):
        raise Violation("PERMIT-SAVED", f"{where} has an anchor, or a request for a permit")
