"""``MemoryCluster``: the verbs of a test, carried out in the simulator.

One thread serves the sockets of all nodes, and lets simulated time follow the real one. A verb takes the simulator
from it for a moment. No event is ever skipped or late, so a busy machine or a debugger costs no lease.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from dlm.node.service import DlmService
from dlm.recipes.once import CLOCK_SHIFT
from dlm.testing.clusters.cluster import STEP_S, Cluster, environment
from dlm.testing.clusters.simulated_pages import SimulatedPages
from dlm.testing.clusters.virtual_hosts import HOP_US, SECOND, Host, Network
from vsync.core.core import Core
from vsync.helpers.polling import nonblocking_pipe
from vsync.ipc.server import Server
from vsync.ipc.sessions import Session
from vsync.ring.states import FORWARD_TIMER, OPERATIONAL
from vsync.runtime.loop import welcome_of
from vsync.service import Credentials
from vsync.testing.local_cluster import ClusterError, LocalCluster
from vsync.testing.virtual_node import VirtualNode
from vsync.types.views import ClusterConfig

BURST = 200  #: such events between two looks at the sockets
TURNS = 100  #: in which a verb reads what clients have sent before it; they may never cease
RESUME_S = 3.0  #: after a restart, clients get this much real time to resume their kept locks
ANSWER_S = 2.0  #: of real time, for which the clock waits for a client


class MemoryCluster(Cluster):
    """A test cluster that runs the production code in this process, with a simulated network, disk and clock.

    The clock waits for the clients whenever a method moves it. See :class:`~dlm.testing.clusters.Cluster`
    for the arguments.
    """

    _failure: Exception | None = None
    _resume_until = 0.0

    @property
    def now(self) -> float:
        """The number of simulated seconds since the cluster started."""
        return self._network.scheduler.now / SECOND

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Stop the cluster's clock during a ``with`` block.

        Inside the block, time passes only in cluster methods such as ``advance`` and ``settle``. The nodes still
        reply to requests that do not depend on a timer.
        """
        with self._control():
            self._frozen += 1
        try:
            yield
        finally:
            with self._mutex:
                self._frozen -= 1

    def _files(self, folder: Path) -> LocalCluster:
        ports = range(1, len(self.nodes) + 1)  # never opened
        return LocalCluster(len(self.nodes), folder=folder, name="test", ports=ports)

    def _start(self, stack: contextlib.ExitStack, start_seq: int) -> None:
        # Another cluster may have moved the clock, and its periodic jobs would fail if the clock went back.
        stack.enter_context(environment(CLOCK_SHIFT, os.environ.get(CLOCK_SHIFT, "0")))
        pages = SimulatedPages(lambda: self._network.scheduler.now)
        self._sockets = _Sockets(self._local, pages)
        self._network = Network(start_seq)
        self._hosts = {name: Host(self._network, self._host_config(name), self._sockets) for name in self.nodes}
        self._mutex = threading.Lock()  # guards the simulator and the sockets
        self._frozen, self._ending = 0, False
        self._wake, self._waker = nonblocking_pipe()
        stack.callback(os.close, self._waker)
        stack.callback(os.close, self._wake)
        stack.callback(self._sockets.close)
        for host in self._hosts.values():
            host.start()
        self._thread = threading.Thread(target=self._serve, name="dlm-cluster", daemon=True)
        self._thread.start()
        stack.callback(self._close)

    def _last_ring(self) -> int:
        with self._mutex:
            return max(host.core.engine.record.ring_seq for host in self._hosts.values())

    def _host_config(self, name: str) -> ClusterConfig:
        timing = replace(self._configs[name].timing, linger=0)  # a token would linger until the clock thaws
        return replace(self._configs[name], uid=os.geteuid(), timing=timing)

    def _close(self) -> None:
        self._ending = True
        self._wake_thread()
        self._thread.join()
        self._check()

    def _wake_thread(self) -> None:
        with contextlib.suppress(BlockingIOError):  # a full pipe wakes it too
            os.write(self._waker, b"!")

    def _check(self, *nodes: str) -> None:
        super()._check(*nodes)
        if self._failure is not None:
            raise ClusterError(f"the in-memory cluster has failed: {self._failure!r}") from self._failure

    # -- running the simulator

    def _serve(self) -> None:
        waited = 0.0
        try:
            while not self._ending:
                with self._mutex:
                    self._run(0 if self._frozen else min(waited, STEP_S))
                    began = time.monotonic()
                    self._turn()
                    poll, patience = self._sockets.poll(), self._patience()
                poll.register(self._wake, select.POLLIN)
                if self._wake in dict(poll.poll(patience * 1000)):
                    os.read(self._wake, 1 << 16)
                waited = time.monotonic() - began
        except Exception as error:  # noqa: BLE001 - the next verb raises it, and no client is left waiting
            with self._mutex:
                self._failure = error
                self._sockets.close()
            self._close_clients()  # they would wait for the next daemon

    def _patience(self) -> float:
        """Return the real seconds for which nothing is to do, unless a client sends something."""
        due = self._network.scheduler.due_in()
        if due <= self._sockets.leeway() or self._sockets.backlog():
            return 0
        return STEP_S if self._frozen else min(due / SECOND, STEP_S)

    def _turn(self) -> None:
        """Take requests, and let the frames arrive that they cause."""
        for served in self._sockets.awake():
            served.server.turn()
        scheduler = self._network.scheduler
        for _ in range(BURST):
            if scheduler.due_in() > (leeway := self._sockets.leeway()):
                break
            scheduler.step(scheduler.now + leeway)
        self._sockets.flush()

    def _run(self, seconds: float) -> None:
        self._network.scheduler.advance(seconds)
        self._sockets.flush()

    @contextlib.contextmanager
    def _control(self) -> Iterator[None]:
        """Take the simulator. What clients have sent before, such as a release, happens first."""
        self._check()
        with self._mutex:
            for _ in range(TURNS):
                if not (self._sockets.backlog() or self._sockets.poll().poll(0)):
                    break
                self._turn()
            yield
            self._sockets.flush()
        self._wake_thread()

    # -- the verbs

    def _advance(self, seconds: float) -> None:
        with self._control():
            until, idle = self.now + seconds, IdleTime(self._network)
            self._wait_for_clients()
            while self.now + STEP_S < until:
                if interval := idle.skippable(round(until * SECOND)):
                    idle.skip(interval)
                    self._shift_periods(interval / SECOND)
                else:
                    self._skip(STEP_S)
                self._turn()
                self._wait_for_clients()
            self._skip(max(0, until - self.now))
            self._wait_for_clients()
            self._wait_for_clients()  # they read the replies to what they have just sent

    def _wait_for_clients(self) -> None:
        """Let the clients do what is due now, such as asking for a ticket.

        Their timers run in real time, so the outcome of a test would otherwise depend on how fast it runs.
        """
        limit = time.monotonic() + ANSWER_S
        asked = {served: served.announce_time() for served in self._sockets.awake()}
        self._sockets.flush()
        while any(served.behind & sessions for served, sessions in asked.items()) and time.monotonic() < limit:
            self._sockets.poll().poll(0 if self._sockets.backlog() else 1000 * STEP_S)
            self._turn()

    def _skip(self, seconds: float) -> None:
        """Clients keep and resume their locks in real time, so the clock must not run ahead of them meanwhile."""
        cores = [host.core for host in self._hosts.values() if host.up and host.config.timing.keep]
        keeping = any(self._network.hosts[core.me.node].leaving and not core.is_prepared() for core in cores)
        resuming = self.now < self._resume_until and any(map(self._expects_resume, cores))
        if keeping or resuming:
            time.sleep(seconds)
        else:
            self._shift_periods(seconds)
        self._run(seconds)

    def _expects_resume(self, core: Core) -> bool:
        """True if a client may be about to connect to a restarted node, and to resume a lock there."""
        locks = cast(DlmService, core.by_name["dlm"])
        # The others may not have parked the locks of a joining node yet.
        is_joining = not locks.replica.open and self._sockets.pages.has_closed
        return bool(locks.status()["kept"] or is_joining or locks.table.waits.parked)

    def _shift_periods(self, seconds: float) -> None:
        """Move the clock of ``once_per``, in this process and in those that it starts from now on."""
        os.environ[CLOCK_SHIFT] = f"{float(os.environ.get(CLOCK_SHIFT) or 0) + seconds:.6f}"

    def _cut(self) -> None:
        with self._control():
            self._network.partition({self._hosts[node].id for node in side} for side in self._sides)

    def _kill(self, *nodes: str) -> None:
        with self._control():
            killed = [self._hosts[node] for node in nodes]
            for dead in killed:
                dead.crash()
            for dead, host in itertools.product(killed, self._hosts.values()):
                if host.up and self._network.connected(dead.id, host.id):
                    host.peer_gone(dead.id)

    def _stop(self, node: str) -> None:
        with self._control():
            self._hosts[node].leave()
        while self._up(node):
            self._advance(STEP_S)

    def _restart(self, node: str) -> None:
        with self._control():
            self._hosts[node].start()
            self._resume_until = self.now + RESUME_S

    def _pause(self, node: str) -> None:
        with self._control():
            self._hosts[node].pause()

    def _resume(self, node: str) -> None:
        with self._control():
            self._hosts[node].resume()

    def _up(self, node: str) -> bool:
        with self._mutex:
            return self._hosts[node].up

    def _may_have_lease(self, node: str) -> bool:
        with self._mutex:
            return self._sockets.served[self._hosts[node].id].has_lease

    def _status(self, node: str) -> dict[str, Any]:
        with self._mutex:
            return self._hosts[node].core.status()

    def _log(self, node: str) -> list[str]:
        with self._mutex:
            return list(self._hosts[node].log)


class _Sockets:
    """Gives each incarnation a socket."""

    def __init__(self, files: LocalCluster, pages: SimulatedPages) -> None:
        self.pages = pages
        self.served: dict[int, ServedNode] = {}
        self._paths = {node.id: node.socket for node in files.nodes}

    def started(self, node: VirtualNode) -> None:
        self.served[node.id] = ServedNode(node, self._paths[node.id], self.pages)

    def stopped(self, node: VirtualNode) -> None:
        self._publish()
        self.served.pop(node.id).close()

    def send(self, node: VirtualNode, output: Any) -> None:
        if hasattr(output, "rid"):
            self.served[node.id].session_reply(output.session, output.rid, output.ok, output.data)
        else:
            self.served[node.id].push(output.session, output.service, output.kind, output.data)

    def close(self) -> None:
        while self.served:
            self.served.popitem()[1].close()
        self.pages.close()

    def awake(self) -> list[ServedNode]:
        return [served for served in self.served.values() if not served.node.paused]

    def backlog(self) -> bool:
        return any(served.server.backlog for served in self.awake())

    def leeway(self) -> int:
        """Return the µs that may pass at once."""
        return max([HOP_US, *(served.leeway() for served in self.served.values())])

    def poll(self) -> select.poll:
        poll = select.poll()
        for served in self.awake():
            for descriptor, events in served.server.watched().items():
                poll.register(descriptor, events)
        return poll

    def flush(self) -> None:
        """Send replies. The leases of all nodes go first: no grant may arrive while the former lock seems valid."""
        self._publish()
        for served in list(self.served.values()):
            served.flush()

    def _publish(self) -> None:
        for served in self.served.values():
            served.publish()
        self.pages.publish_closed()


# -- idle time -------------------------------------------------------------------------------------------------
# Lets a long idle time pass without simulating each rotation of the token.
#
# An idle ring only passes its token around, and each rotation renews the leases and restarts the ring's timers. So
# the rotations of a whole interval can be left out if those timers and leases are moved by that interval. Nothing
# else is moved: timeouts, keep times, lock delays and all other deadlines of the services fire at their own times,
# and no interval reaches beyond one of them.

MARGIN_US = 5 * SECOND  #: of quiet beyond the lease, so that the aftermath of a view change is simulated
LONGEST_SKIP_US = 60 * SECOND  #: a service that looks at the clock only when the token passes is at most so late
ROTATIONS = 3  #: are simulated before and after each interval, so that real tokens confirm the leases


class IdleTime:
    """Watches a cluster during one call of ``advance``."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._seen: object = None
        self._resumes_at = 0  #: the time from which the next interval may be skipped

    def skippable(self, until: int) -> int:
        """Return how many µs can be skipped now, on the way to the time ``until``. Call it after each step."""
        now, hosts = self._network.scheduler.now, self._awake()
        timings = [host.core.engine.timing for host in hosts]
        activity = [(host.me, host.core.engine.ring.id, host.core.engine.ring.high) for host in hosts]
        if activity != self._seen:
            self._seen = activity
            self._resumes_at = now + MARGIN_US + max((each.lease for each in timings), default=0)
        if now < self._resumes_at or not all(self._is_idle(host, hosts) for host in hosts):
            return 0
        end = min(until, now + LONGEST_SKIP_US, *map(_service_deadline, hosts), *_renewal_times(hosts))
        return max(0, end - now - _rotations_us(hosts))

    def skip(self, interval: int) -> None:
        """Let an interval pass that ``skippable`` has returned."""
        hosts, now = self._awake(), self._network.scheduler.now
        for host in hosts:
            _postpone_ring(host, host.clock(now + interval) - host.clock(now))
        self._network.scheduler.advance(interval / SECOND)
        self._resumes_at = now + interval + _rotations_us(hosts)

    def _awake(self) -> list[Host]:
        return [host for host in self._network.hosts.values() if host.up and not host.paused]

    def _is_idle(self, host: Host, awake: list[Host]) -> bool:
        """True if the node's ring has exactly the nodes that it can reach, and its token is being held."""
        engine = host.core.engine
        side = [each for each in awake if each is host or self._network.connected(host.id, each.id)]
        is_complete = engine.state is OPERATIONAL and engine.ring.member_set == {each.me for each in side}
        has_work = (
            host.leaving or engine.queue or engine.pieces or engine.flush_due or FORWARD_TIMER in engine.timers
        )
        return is_complete and not has_work and any(each.core.engine.ring.held is not None for each in side)


def _rotations_us(hosts: list[Host]) -> int:
    return ROTATIONS * max((host.core.engine.timing.hold for host in hosts), default=0)


def _renewal_times(hosts: list[Host]) -> Iterator[int]:
    """Yield the true times by which clients must get a turn, to renew their registrations and shards."""
    for host in hosts:
        for handle in cast(DlmService, host.core.by_name["dlm"]).sessions.busy():
            if handle.label and handle.hold_until:
                yield host.true_time((host.clock() + handle.hold_until) // 2)


def _service_deadline(host: Host) -> int:
    """Return the true time of the next deadline, apart from the ring's timers and the renewal of the lease."""
    far = 2 * LONGEST_SKIP_US
    _postpone_ring(host, far)
    deadline = host.core.next_deadline()
    _postpone_ring(host, -far)
    return host.true_time(host.clock() + far if deadline is None else deadline)


def _postpone_ring(host: Host, interval: int) -> None:
    """Move all times that each rotation of the token would have renewed."""
    engine, replica = host.core.engine, cast(DlmService, host.core.by_name["dlm"]).replica
    ring, roll, lease = engine.ring, engine.roll, replica.lease
    for timer in engine.timers:
        engine.timers[timer] += interval
    ring.last_accepted += interval
    roll.progress_at += interval
    roll.renewed_at += interval
    if ring.sent_at is not None:
        ring.sent_at += interval
    if engine.lease_basis is not None:
        engine.lease_basis += interval
    if lease.running:
        lease.deadline += interval
    replica.schedule.invalidate()  # it may be the time at which a single node renews its lease


# -- served node -----------------------------------------------------------------------------------------------
# A simulated node behind the daemon's own Unix socket, so that every client can use it unchanged.

REQUEST_US = 5_000  #: may pass until a reply, also while the clock is frozen: some replies need a short timer


class ServedNode:
    """The ``SessionHost`` of one incarnation of a simulated node."""

    def __init__(self, node: VirtualNode, socket: Path, pages: SimulatedPages) -> None:
        self.node = node
        self.behind: set[int] = set()  #: the sessions that have not yet answered ``announce_time``
        self._pages = pages
        self.releasing = frozenset((each.name, verb) for each in node.core.services for verb in each.releasing)
        self._lease = next(each.lease for each in node.core.services if each.lease)
        self._numbers = itertools.count(1)
        self._sessions: dict[int, Session] = {}
        self._unsent: dict[int, Session] = {}
        self._asked: dict[tuple[int, int], int] = {}  # when the requests without a reply came, oldest first
        self.server = Server(socket, socket.parent, self)

    @property
    def has_lease(self) -> bool:
        """True while locks are valid here."""
        return self.node.clock() < self._lease(0)[1]

    def leeway(self) -> int:
        """Return what is left of ``REQUEST_US`` for the newest request without a reply."""
        return next(reversed(self._asked.values())) + REQUEST_US - self.node.clock() if self._asked else 0

    def announce_time(self) -> set[int]:
        """Ask the clients to do what is due by the cluster's clock. Return the sessions that were asked.

        A client that still owes an answer is left out, because it is stopped or its event loop is blocked.
        """
        locks = cast(DlmService, self.node.core.by_name["dlm"])
        renewing = {handle.session for handle in locks.sessions.busy() if handle.label}
        asked = ((locks.kept.watching.keys() | renewing) & self._sessions.keys()) - self.behind
        self.behind |= asked
        for number in asked:
            self.push(number, "dlm", "clock", {})
        return asked

    def publish(self) -> None:
        """Bring the lease pages up to date."""
        self._pages.note_keep_time(cast(DlmService, self.node.core.by_name["dlm"]).replica.keep.setting)
        for number, session in self._sessions.items():
            generation, deadline = self._lease(number)
            if self._pages.publish(session, generation, deadline and self.node.true_time(deadline)):
                self.push(number, "dlm", "lease", {})  # a client sleeps until the former deadline, or any push

    def flush(self) -> None:
        """Send what is queued."""
        while self._unsent:
            self._unsent.popitem()[1].flush()
        if self.node.core.under_way.held:
            for number in self.node.core.release_sessions():
                if number in self._sessions:
                    self._sessions[number].hold(False)

    def push(self, session: int, service: str, kind: str, data: Any) -> None:
        """Queue a push, if the client is still there."""
        if (target := self._sessions.get(session)) is not None:
            target.push(service, kind, data, {})
            self._unsent[session] = target

    def close(self) -> None:
        """End all sessions. The core hears nothing of it."""
        while self._sessions:
            self._pages.session_closed(self._sessions.popitem()[1])
        self.server.close("stopped", "the test has stopped this node")

    # -- SessionHost

    def new_session(self) -> int:
        return next(self._numbers)

    def session_opened(self, session: Session, who: Credentials) -> None:
        self._sessions[session.number] = self._unsent[session.number] = session
        self._pages.session_opened(session)
        session.welcome(welcome_of(self.node.core))
        self.node.admit(session.number, who)

    def session_request(self, session: int, rid: int, service: str, verb: str, args: dict[str, Any]) -> None:
        if (service, verb) == ("node", "record"):
            self.session_reply(session, rid, False, {"code": "off", "message": "an in-memory node has no recorder"})
            return
        if (service, verb) == ("dlm", "clock_seen"):
            self.behind.discard(session)
            return
        if rid:
            self._asked[session, rid] = self.node.clock()
        self.node.request(session, rid, service, verb, args)
        if session in self.node.core.under_way.held and session in self._sessions:
            self._sessions[session].hold(True)

    def session_reply(self, session: int, rid: int, ok: bool, data: Any) -> None:
        self._asked.pop((session, rid), None)
        if rid and (target := self._sessions.get(session)) is not None:
            target.reply(rid, ok, data)
            self._unsent[session] = target

    def session_hung_up(self, session: int) -> None:
        """A client has closed its socket itself."""
        if session in self._sessions:
            self._pages.forget(self._sessions[session])  # its page already says that its locks are invalid
        if self.node.up:
            self.node.hung_up(session)

    def session_closed(self, session: int, code: str = "") -> None:
        self._unsent.pop(session, None)
        self.behind.discard(session)
        if (closed := self._sessions.pop(session, None)) is not None:
            self._pages.session_closed(closed)
            if code and self.node.up:
                self.node.interrupted(session, code)
            self.node.close_session(session)
