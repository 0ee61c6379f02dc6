"""Asks the seeds, and carries out the steps that the seeker decides on, until the disk has a node that may run."""

from __future__ import annotations

import contextlib
import secrets
import ssl
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Any, TypeVar

from vsync.cluster.keystore.autopilot import Autopilot
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.join_secret import TAKEN_LITERALLY
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.management.autopilot import greetings
from vsync.cluster.management.autopilot.greetings import Greeting, Running, terms_of
from vsync.cluster.management.autopilot.seeker import (
    Answers,
    Enter,
    Found,
    Move,
    Own,
    Run,
    Seeker,
    Step,
    Stop,
    Store,
    Wait,
)
from vsync.cluster.management.certificates import seeker_context, seeker_secret
from vsync.cluster.management.messages import Request
from vsync.cluster.management.port import JoinPort
from vsync.cluster.management.port_calls import PAUSE_PER_CALL_S
from vsync.cluster.seeds.disk import Disk
from vsync.cluster.seeds.environment import HostRuntime
from vsync.config.addresses import host_name
from vsync.config.file import Site
from vsync.errors import ConfigError, RequestFailed, TransportError
from vsync.helpers.logs import get_logger
from vsync.ipc.reply import Reply, Signal
from vsync.transport.address import is_local, is_loopback
from vsync.types.node_list import parse_address
from vsync.types.status.node import ConflictKind

ROUND_S = 5.0  #: for the lookups of a round, and again for its greetings
RESTART_ROUND_S = 0.5  #: the same for a node that has its address, because kept locks are waiting for its start
ENTER_S = 15.0
STOP_POLL_S = 0.1  #: how soon a round notices that the host is stopped
SHORTEST_PAUSE_S, LONGEST_PAUSE_S = 0.1, 1.0  #: between rounds; it doubles while the reason stays the same
QUIET_S = 2.0  #: a wait is logged only after this time, because every founding has short waits
REMIND_S = 60.0
CALLED_S = 60.0  #: a newcomer founds nothing for this time after a member with a quorum has called it

_T = TypeVar("_T")
_log = get_logger("vsync.seeds")


class Search:
    """Used by one thread. ``wishes`` returns the current ones. The methods raise ``VsyncError``."""

    def __init__(
        self, disk: Disk, site: Site, wishes: Callable[[], Wishes], stopped: Reply, runtime: HostRuntime
    ) -> None:
        self.why = ""  #: why there is no node yet
        self.least_pause_s = 0.0  #: before the next round, because of the handshakes of the last one
        self._disk, self._site, self._read_wishes, self._stopped = disk, site, wishes, stopped
        self._runtime, self._wishes = runtime, wishes()
        self._seeker = Seeker(disk.read_pledge(), disk.read_node(), runtime.new_id, runtime.new_store)
        self._own: Own | None = None
        self._failed: set[str] = set()  # the members at which an entry has failed, until all have been tried
        self._must_enter = False  # the next search is no ordinary restart, so it waits for slow seeds
        self._logged = "", 0.0  # the last reason in the log, and its time
        self._called = "", 0.0  # the last member that has called this host, and until when that matters
        self._has_quorum = False
        self._resolved: dict[str, list[str]] = {}  # the last lookup of each seed
        self._node_at: dict[str, int] = {}  # by address: which node has answered there since the last round began

    async def find_node(self) -> bool:
        """Return true when the node on the disk may run, or false if the host is stopped before that."""
        with self._disk.locked(), contextlib.closing(self._runtime.new_port(self._context, self._answer)) as port:
            self._seeker.pledge, self._seeker.stored = self._disk.read_pledge(), self._disk.read_node()
            self._has_quorum = False
            self._logged, pause = ("", self._runtime.now()), SHORTEST_PAUSE_S
            try:
                self._disk.note_waiting("" if self._seeker.stored else "the seeds have not answered yet")
                while not self._stopped.done():
                    step = await self._next_step(port)
                    if self._stopped.done():  # the round was cut short
                        break
                    if isinstance(step, Run):
                        known = self._seeker.stored and self._seeker.stored.store.autopilot
                        if known and known.secret and known.secret == self._wishes.literal:
                            _log.warning("join_secret_guessable", why=TAKEN_LITERALLY)
                        return True
                    if why := step.why if isinstance(step, Wait) else await self._carry_out(step):
                        pause = min(2 * pause, LONGEST_PAUSE_S) if why == self.why else SHORTEST_PAUSE_S
                        self._tell(why)
                        seconds = max(pause, self.least_pause_s - LONGEST_PAUSE_S) * self._runtime.uniform(0.7, 1.3)
                        await self._runtime.wait(self._stopped.done, seconds, self._stopped)
                return False
            finally:
                self._must_enter = False
                self._disk.note_waiting("")

    async def must_stop(self, is_primary: bool, has_ended: Callable[[], bool]) -> bool:
        """For a running node: true if the cluster has dismissed it, or would admit its host as a different node."""
        seeker, self._has_quorum = self._seeker, is_primary

        def is_over() -> bool:
            return self._stopped.done() or has_ended()

        seeker.stored = self._disk.read_node()
        while not isinstance(asked := await self._round(None, is_over), Wait) and not is_over():
            seeker.stored = self._disk.read_node()  # the node may have stored a later list during the round
            if not isinstance(step := seeker.review(*asked, is_primary), Store):
                self._must_enter = isinstance(step, Stop)
                if isinstance(step, Stop) and step.is_final:
                    _log.warning("stopped_by_seed", why="an operator has removed or replaced this node")
                elif isinstance(step, Stop):
                    _log.warning(
                        "joining_again", why="the cluster has removed this node, or its address has changed"
                    )
                return self._must_enter
            await self._carry_out(step)
        return False

    async def call_missing_seeds(self, members: Collection[int], has_ended: Callable[[], bool]) -> None:
        """For a node with a quorum, between two rounds. These seeds may return with empty disks.

        Their own seeds may name no member, so only a call keeps them from founding a second cluster.
        """

        def is_missing(address: str) -> bool:
            return self._node_at.get(address) not in members

        def is_over() -> bool:
            return self._stopped.done() or has_ended()

        runtime, self._has_quorum = self._runtime, True
        seeds = [seed for seed in self._wishes.seeds if any(map(is_missing, self._resolved.get(seed) or [seed]))]
        if seeds and self._own is not None:
            self._resolved |= await _in_parallel(runtime, runtime.resolve, seeds, ROUND_S, is_over)
            found = [address for seed in seeds for address in self._resolved.get(seed, ())]
            await self._ask(self._own, filter(is_missing, found), ROUND_S, is_over, may_end_early=False)

    @property
    def conflicts(self) -> Mapping[str, ConflictKind]:
        """By address: the seeds that can grant the same locks as the running node."""
        return self._seeker.conflicts

    @property
    def is_suspicious(self) -> bool:
        """True if the next round may confirm a conflict."""
        return bool(self._seeker.suspected)

    # ------------------------------------------------------------ one round

    async def _next_step(self, port: JoinPort) -> Step:
        asked = await self._round(port, self._stopped.done)
        return asked if isinstance(asked, Wait) else self._seeker.decide(self._with_caller(asked[0]), *asked[1:])

    def _with_caller(self, own: Own) -> Own:
        caller, until = self._called
        return own._replace(caller=caller) if self._runtime.now() < until else own

    async def _round(
        self, port: JoinPort | None, is_over: Callable[[], bool]
    ) -> tuple[Own, Answers, Answers] | Wait:
        """Return the arguments of ``Seeker.decide``. ``port`` is ``None`` while a node runs."""
        seeker, listen = self._seeker, self._site.transport.listen
        self._wishes = wishes = self._read_wishes()
        is_restart = port is not None and seeker.stored is not None and self._has_address(seeker.stored)
        is_restart = is_restart and not self._must_enter and not seeker.is_dismissed
        seconds = RESTART_ROUND_S if is_restart else ROUND_S
        resolved = await _in_parallel(self._runtime, self._runtime.resolve, wishes.seeds, seconds, is_over)
        seeds: dict[str, Greeting | str] = {
            seed: f"the name of the seed {seed} cannot be resolved; check its spelling and its DNS records"
            for seed in wishes.seeds
            if not resolved.get(seed)
        }
        found = [address for seed in wishes.seeds for address in resolved.get(seed, ())]
        try:
            addresses = self._runtime.own_addresses(wishes, listen, seeker.stored, found)
        except ConfigError as e:
            return Wait(str(next(iter(seeds.values()), e)))
        transport, secret = self._site.transport, None if wishes.secret == wishes.literal else wishes.secret
        self._own = own = Own(
            self._site.cluster,
            terms_of(self._site.cluster, transport.kind, transport.mtu),
            wishes.name or host_name(),
            addresses,
            Autopilot(secret, wishes.expect, wishes.remove_after_ms, voters=wishes.voters),
            self._runtime.aliases(addresses, resolved.values()),
            wishes.no_vote,
        )
        if port is not None and seeker.stored is None and (trouble := port.listen(listen or addresses)):
            if all(map(is_local, listen or addresses)):
                raise TransportError(trouble)
            return Wait(f"this host does not have the address {(listen or addresses)[0]}")
        is_own = {address: _is_own(address, own, wishes) for address in found}
        seeds |= {address: seeker.greeting(own) for address in found if is_own[address]}
        asked = [address for address in found if not is_own[address]]
        self._resolved = resolved
        self._node_at = {address: seeker.stored.node for address in found if is_own[address] and seeker.stored}
        answers = await self._ask(
            own, [*asked, *seeker.also_ask()], seconds, is_over, may_end_early=port is not None
        )
        members = [address for address in asked if isinstance(answers[address], Running)]
        if members and seeker.stored is None:  # a joiner must use the IP version of the cluster
            with contextlib.suppress(ConfigError):
                own = own._replace(addresses=self._runtime.own_addresses(wishes, listen, None, [*members, *found]))
        return own, seeds | {address: answers[address] for address in asked}, answers

    def _has_address(self, stored: StoredNode) -> bool:
        with contextlib.suppress(ConfigError):
            return (
                self._runtime.own_addresses(self._wishes, self._site.transport.listen, stored, ())
                == stored.own.addresses
            )
        return False

    async def _ask(
        self, own: Own, addresses: Iterable[str], seconds: float, is_over: Callable[[], bool], may_end_early: bool
    ) -> dict[str, Greeting | str]:
        answers: dict[str, Greeting | str] = {address: f"{address} does not respond" for address in addresses}

        def is_enough(answer: Greeting | str) -> bool:
            return may_end_early and self._seeker.is_enough(own, answer)

        answers |= await _in_parallel(
            self._runtime, partial(self._greet, own), answers, seconds, is_over, is_enough
        )
        self.least_pause_s = PAUSE_PER_CALL_S * sum(not isinstance(answer, str) for answer in answers.values())
        self._node_at |= {address: each.who.node for address, each in answers.items() if isinstance(each, Running)}
        return answers

    async def _greet(self, own: Own, address: str) -> Greeting | str:
        try:
            return greetings.decode(
                await self._call(address, "hello", self._seeker.question(own, address, self._has_quorum), ROUND_S)
            )
        except ValueError:
            return f"the answer of {address} cannot be decoded; install the same release on all hosts"
        except RequestFailed as e:
            if e.code == "foreign":
                return (
                    f"the host at {address} does not accept this join secret; it has a different one, "
                    "the secret has been revoked, or its cluster does not use autopilot; "
                    "give all hosts the same secret, or run vsync autopilot show there"
                )
            # Dropping a silent member from the seeds could let the remaining hosts found a second cluster.
            remedy = f"that is the join port of {address}; start that host, or correct the seeds if they are wrong"
            return f"{e}; {remedy}" if e.code == "unreachable" else str(e)

    async def _call(self, address: str, verb: str, args: Mapping[str, Any], seconds: float) -> dict[str, Any]:
        keys = self._seeker.trusted(self._wishes.secret) + self._seeker.trusted(self._wishes.literal)
        return await self._runtime.call(address, keys, seeker_secret, verb, args, seconds)

    # ------------------------------------------------------------ the steps

    async def _carry_out(self, step: Store | Found | Enter | Move) -> str:
        """Return why the step has failed, or nothing."""
        if isinstance(step, Store):
            await self._runtime.write(partial(self._disk.write_pledge, step.pledge))
            self._seeker.pledge = step.pledge
        elif isinstance(step, Found):
            await self._become(step.node, is_founder=True)
        elif isinstance(step, Move):
            stored = self._seeker.stored
            assert stored is not None
            self._seeker.stored = await self._runtime.write(partial(self._disk.move_node, stored, step.addresses))
            _log.info("node_moved", id=stored.node, address=step.addresses[0])
        else:
            # Hosts that ask the same member wait for each other there. Changes of different members would collide.
            member = next((each for each in step.members if each not in self._failed), step.members[0])
            try:
                stored = StoredNode.decode((await self._call(member, step.verb, step.request, ENTER_S))["stored"])
            except (RequestFailed, ValueError) as e:
                is_contended = isinstance(e, RequestFailed) and e.code == "overtaken"
                if not is_contended:
                    self._failed = set() if member in self._failed else {*self._failed, member}
                return f"the member at {member} has not admitted this host: {e}"
            await self._become(stored, is_founder=False)
        return ""

    async def _become(self, stored: StoredNode, is_founder: bool) -> None:
        await self._runtime.write(partial(self._disk.write_node, stored, is_founder))
        self._seeker.stored = stored
        event = "cluster_founded" if is_founder else "cluster_joined"
        _log.info(event, id=stored.node, address=stored.own.addresses[0], nodes=len(stored.node_list.peers))

    def _tell(self, why: str) -> None:
        self.why, now = why, self._runtime.now()
        self._disk.note_waiting(why)
        logged, logged_at = self._logged
        if now - logged_at >= (REMIND_S if why == logged else QUIET_S):
            _log.warning("waiting_for_cluster", why=why)
            self._logged = why, now

    # ------------------------------------------------------------ the port, on its own threads

    def _context(self) -> ssl.SSLContext:
        return seeker_context(self._wishes.secret)

    async def _answer(self, request: Request, source: str) -> Mapping[str, Any]:
        if not secrets.compare_digest(request.secret, seeker_secret(self._wishes.secret)):
            raise RequestFailed("foreign", "the request is not authenticated with this host's join secret")
        if request.verb != "hello" or self._own is None:
            raise RequestFailed("busy", "this host is not a node yet")
        if caller := self._seeker.calling_member(self._own, request.args):
            self._called = caller, self._runtime.now() + CALLED_S
        return greetings.encode(self._seeker.greeting(self._with_caller(self._own)))


def _is_own(address: str, own: Own, wishes: Wishes) -> bool:
    """True if a seed's address certainly means this host. Debian maps the host's own name to a loopback address."""
    (host, port), (own_host, own_port) = parse_address(address), parse_address(own.addresses[0])
    is_own_name = address not in wishes.seeds and host == "127.0.1.1" and not is_loopback(own_host)
    return address in own.addresses or (is_own_name and port == own_port)


async def _in_parallel(
    runtime: HostRuntime, work: Callable[[str], Awaitable[_T]], items: Iterable[str], seconds: float,
    is_over: Callable[[], bool], is_enough: Callable[[_T], bool] = lambda result: False,
) -> dict[str, _T]:  # fmt: skip
    """Return the results that have come when the time is over, or when no more are needed.

    A lookup cannot be cancelled, so it is abandoned.
    """
    results: dict[str, _T] = {}
    deadline, arrived, started = runtime.now() + seconds, Signal(), 0

    async def run(item: str) -> None:
        results[item] = await work(item)
        arrived.notify()

    def is_complete() -> bool:
        return len(results) == started or any(map(is_enough, results.copy().values()))

    for item in dict.fromkeys(items):
        with contextlib.suppress(RuntimeError):  # at the limit of tasks a seed is silent; the node keeps running
            runtime.thread("vsync-seed", partial(run, item)).start()
            started += 1
    while not is_complete() and not is_over() and (rest := deadline - runtime.now()) > 0:
        await runtime.wait(is_complete, min(rest, STOP_POLL_S), arrived)
    return results.copy()
