"""Asks the seeds, and carries out the steps that the seeker decides on, until the disk has a node that may run."""

from __future__ import annotations

import contextlib
import queue
import random
import secrets
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeVar

from vsync.config.addresses import host_name
from vsync.config.file import Site
from vsync.errors import ConfigError, RequestFailed, TransportError
from vsync.helpers.logs import get_logger
from vsync.keystore.autopilot import Autopilot
from vsync.keystore.folder import StoredNode
from vsync.keystore.wishes import Wishes
from vsync.management.adoption import first_store
from vsync.management.autopilot import greetings
from vsync.management.autopilot.greetings import Greeting, terms_of
from vsync.management.autopilot.seeker import Enter, Found, Own, Run, Seeker, Step, Store, Wait
from vsync.management.calls import PAUSE_PER_CALL_S, call
from vsync.management.certificates import pin_of, seeker_context, seeker_secret
from vsync.management.messages import Request
from vsync.management.port import JoinPort
from vsync.node_list import parse_address
from vsync.runtime.seeds import lookup
from vsync.runtime.seeds.disk import Disk
from vsync.transport.address import is_local, is_loopback
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.key_change import Keys

__all__ = ["Search"]

ROUND_S = 5.0  #: for the lookups of a round, and again for its greetings
RESTART_ROUND_S = 0.5  #: the same for a node that has its address, because kept locks are waiting for its start
ENTER_S = 15.0
STOP_POLL_S = 0.1  #: how soon a round notices that the host is stopped
SHORTEST_PAUSE_S, LONGEST_PAUSE_S = 0.1, 1.0  #: between rounds; it doubles while the reason stays the same
QUIET_S = 2.0  #: a wait is logged only after this time, because every founding has short waits
REMIND_S = 60.0
_ID_BYTES = 16

_T = TypeVar("_T")
_log = get_logger("vsync.seeds")


class Search:
    """Used by one thread. ``wishes`` returns the current ones. The methods raise ``VsyncError``."""

    def __init__(self, disk: Disk, site: Site, wishes: Callable[[], Wishes], stopped: threading.Event) -> None:
        self.why = ""  #: why there is no node yet
        self.least_pause_s = 0.0  #: before the next round, because of the handshakes of the last one
        self._disk, self._site, self._read_wishes, self._stopped = disk, site, wishes, stopped
        self._wishes = wishes()
        self._seeker = Seeker(
            disk.read_pledge(),
            disk.read_node(),
            lambda: secrets.token_bytes(_ID_BYTES),
            lambda: first_store(Keys(ClusterKey.generate())),
        )
        self._own: Own | None = None
        self._failed: set[str] = set()  # the members at which an entry has failed, until all have been tried
        self._must_enter = False  # the next search is no ordinary restart, so it waits for slow seeds
        self._logged = "", 0.0  # the last reason in the log, and its time

    def find_node(self) -> bool:
        """Return true when the node on the disk may run, or false if the host is stopped before that."""
        with self._disk.locked(), contextlib.closing(JoinPort(self._context, self._answer)) as port:
            self._seeker.pledge, self._seeker.stored = self._disk.read_pledge(), self._disk.read_node()
            self._logged, pause = ("", time.monotonic()), SHORTEST_PAUSE_S
            try:
                self._disk.note_waiting("" if self._seeker.stored else "the seeds have not answered yet")
                while not self._stopped.is_set():
                    step = self._next_step(port)
                    if self._stopped.is_set():  # the round was cut short
                        break
                    if isinstance(step, Run):
                        return True
                    if why := step.why if isinstance(step, Wait) else self._carry_out(step):
                        pause = min(2 * pause, LONGEST_PAUSE_S) if why == self.why else SHORTEST_PAUSE_S
                        self._tell(why)
                        self._stopped.wait(
                            max(pause, self.least_pause_s - LONGEST_PAUSE_S) * random.uniform(0.7, 1.3)
                        )
                return False
            finally:
                self._must_enter = False
                self._disk.note_waiting("")

    def must_enter_again(self) -> bool:
        """For a running node without a quorum: true if a primary view would admit its host as a different node."""
        self._seeker.stored = self._disk.read_node()
        while isinstance(step := self._next_step(None), Store):
            self._carry_out(step)
        self._must_enter = isinstance(step, Enter)
        return self._must_enter

    # ------------------------------------------------------------ one round

    def _next_step(self, port: JoinPort | None) -> Step:
        """``port`` is ``None`` while a node runs."""
        seeker, listen = self._seeker, self._site.transport.listen
        self._wishes = wishes = self._read_wishes()
        is_restart = port is not None and seeker.stored is not None and self._has_address(seeker.stored)
        seconds = RESTART_ROUND_S if is_restart and not self._must_enter else ROUND_S
        resolved = dict(_in_parallel(lookup.resolve, wishes.seeds, seconds, self._stopped))
        seeds: dict[str, Greeting | str] = {
            seed: f"the name of the seed {seed} cannot be resolved; check its spelling and its DNS records"
            for seed in wishes.seeds
            if not resolved.get(seed)
        }
        found = [address for seed in wishes.seeds for address in resolved.get(seed, ())]
        try:
            addresses = lookup.own_addresses(wishes, listen, seeker.stored, found)
        except ConfigError as e:
            return Wait(str(next(iter(seeds.values()), e)))
        transport = self._site.transport
        self._own = own = Own(
            self._site.cluster,
            terms_of(self._site.cluster, transport.kind, transport.mtu),
            wishes.name or host_name(),
            addresses,
            Autopilot(wishes.secret, wishes.expect, wishes.remove_after_ms),
        )
        if port is not None and seeker.stored is None and (trouble := port.listen(listen or addresses)):
            if all(map(is_local, listen or addresses)):
                raise TransportError(trouble)
            return Wait(f"this host does not have the address {(listen or addresses)[0]}")
        is_own = {address: _is_own(address, own, wishes) for address in found}
        seeds |= {address: seeker.greeting(own) for address in found if is_own[address]}
        asked = [address for address in found if not is_own[address]]
        answers = self._ask([*asked, *seeker.also_ask()], seconds)
        return seeker.decide(own, seeds | {address: answers[address] for address in asked}, answers)

    def _has_address(self, stored: StoredNode) -> bool:
        with contextlib.suppress(ConfigError):
            return (
                lookup.own_addresses(self._wishes, self._site.transport.listen, stored, ()) == stored.own.addresses
            )
        return False

    def _ask(self, addresses: Iterable[str], seconds: float) -> dict[str, Greeting | str]:
        answers: dict[str, Greeting | str] = {address: f"{address} does not respond" for address in addresses}
        for address, answer in _in_parallel(self._greet, list(answers), seconds, self._stopped):
            answers[address] = answer
            if self._own is not None and self._seeker.is_enough(self._own, answer):
                break
        self.least_pause_s = PAUSE_PER_CALL_S * sum(not isinstance(answer, str) for answer in answers.values())
        return answers

    def _greet(self, address: str) -> Greeting | str:
        try:
            return greetings.decode(self._call(address, "hello", self._seeker.question, ROUND_S))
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

    def _call(self, address: str, verb: str, args: Mapping[str, Any], seconds: float) -> dict[str, Any]:
        keys = self._seeker.trusted(self._wishes.secret)
        return call(address, {pin_of(key): seeker_secret(key) for key in keys}, verb, args, seconds)

    # ------------------------------------------------------------ the steps

    def _carry_out(self, step: Store | Found | Enter) -> str:
        """Return why the step has failed, or nothing."""
        if isinstance(step, Store):
            self._disk.write_pledge(step.pledge)
            self._seeker.pledge = step.pledge
        elif isinstance(step, Found):
            self._become(step.node, is_founder=True)
        else:
            # Hosts that ask the same member wait for each other there. Changes of different members would collide.
            member = next((each for each in step.members if each not in self._failed), step.members[0])
            try:
                stored = StoredNode.decode(self._call(member, "enter", step.request, ENTER_S)["stored"])
            except (RequestFailed, ValueError) as e:
                is_contended = isinstance(e, RequestFailed) and e.code == "overtaken"
                if not is_contended:
                    self._failed = set() if member in self._failed else {*self._failed, member}
                return f"the member at {member} has not admitted this host: {e}"
            self._become(stored, is_founder=False)
        return ""

    def _become(self, stored: StoredNode, is_founder: bool) -> None:
        self._disk.write_node(stored, is_founder)
        self._seeker.stored = stored
        event = "cluster_founded" if is_founder else "cluster_joined"
        _log.info(event, id=stored.node, address=stored.own.addresses[0], nodes=len(stored.node_list.peers))

    def _tell(self, why: str) -> None:
        self.why, now = why, time.monotonic()
        self._disk.note_waiting(why)
        logged, logged_at = self._logged
        if now - logged_at >= (REMIND_S if why == logged else QUIET_S):
            _log.warning("waiting_for_cluster", why=why)
            self._logged = why, now

    # ------------------------------------------------------------ the port, on its own threads

    def _context(self) -> ssl.SSLContext:
        return seeker_context(self._wishes.secret)

    def _answer(self, request: Request, source: str) -> Mapping[str, Any]:
        if not secrets.compare_digest(request.secret, seeker_secret(self._wishes.secret)):
            raise RequestFailed("foreign", "the request is not authenticated with this host's join secret")
        if request.verb != "hello" or self._own is None:
            raise RequestFailed("busy", "this host is not a node yet")
        return greetings.encode(self._seeker.greeting(self._own))


def _is_own(address: str, own: Own, wishes: Wishes) -> bool:
    """True if a seed's address certainly means this host. Debian maps the host's own name to a loopback address."""
    (host, port), (own_host, own_port) = parse_address(address), parse_address(own.addresses[0])
    is_own_name = address not in wishes.seeds and host == "127.0.1.1" and not is_loopback(own_host)
    return address in own.addresses or (is_own_name and port == own_port)


def _in_parallel(
    work: Callable[[str], _T], items: Iterable[str], seconds: float, stopped: threading.Event
) -> Iterator[tuple[str, _T]]:
    """Yield the results as they come, until the time is over or the host is stopped.

    A lookup cannot be cancelled, so it is abandoned.
    """
    results: queue.SimpleQueue[tuple[str, _T]] = queue.SimpleQueue()
    deadline, distinct = time.monotonic() + seconds, list(dict.fromkeys(items))

    def run(item: str) -> None:
        results.put((item, work(item)))

    for item in distinct:
        threading.Thread(target=run, args=(item,), name="vsync-seed", daemon=True).start()
    missing = len(distinct)
    while missing and not stopped.is_set():
        rest = max(deadline - time.monotonic(), 0)
        try:
            yield results.get(timeout=min(rest, STOP_POLL_S))
            missing -= 1
        except queue.Empty:
            if not rest:
                return
