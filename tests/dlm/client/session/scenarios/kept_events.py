"""What can happen to a program with a kept lock, and what must be true afterwards. The nodes are simulated."""

from collections import defaultdict
from random import Random

import dlm
from dlm import Flag, Mode
from dlm.client.session.conversion import both
from dlm.client.session.keeping.keeper import TICKET_TICK_US
from tests.dlm.client.session.scenarios.preemption import Threads
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.wire import END
from tests.lab.ring.simulator.host import SESSION
from vsync.testing.evs_views import Violation

WAY_US = 200  #: of a frame between a remote program and its node
PAUSE_S = LEASE_S / 2  #: long enough for a move and for the node to keep a lock, but no reason to lose one
#: After the short ones, the requests that were sent during the pause are still in flight.
PAUSES_S = (PAUSE_S, 0.0001, PAUSE_S, 0.0005)

#: A story is "set-up: events". Its events are traced, and a thread pauses at one of their lines.
STORIES = [
    "remote: acquire_kept",
    "remote: acquire",  # the keeper keeps it after a moment
    "remote: acquire_cached",
    "remote acquire: stall",  # the node keeps it, and says so in a push
    "remote acquire: release",
    "remote acquire: check",
    "remote acquire wait: persist",
    "remote acquire_kept: release",
    "remote acquire_kept: convert",
    "remote acquire_kept: check",
    "remote acquire_kept: close",
    "remote acquire_kept: break_lock",
    "remote acquire_kept: raise_keep",
    "remote acquire_kept: reset",
    "remote acquire_kept: reset release",
    "remote acquire_kept: reset convert",
    "remote acquire_kept disconnect: release",
    "remote acquire_kept disconnect: abandon",
    "remote space acquire_kept: reset",
    "remote acquire: restart",
    "local acquire: check",
    "local acquire: drain",
    "local acquire drain wait: undrain",
    "local acquire: restart",
    "stable acquire linger: linger",  # a local lock gets a ticket without a keep time
    "stable acquire linger linger: release",
    "stable acquire linger linger: restart",
    "stable acquire linger linger: crash",  # it is resumed late
]
#: One of these happens during the pause.
EVENTS = [
    "nothing", "check", "release", "convert", "persist", "close", "break_lock", "raise_keep", "reset", "expire",
    "drain", "restart", "retake",
]  # fmt: skip


class Trial:
    """One program with one lock, and a second program that observes it. No event waits for its result."""

    def __init__(self, story, event="nothing"):
        set_up, _, events = story.partition(":")
        kind, *steps = set_up.split()
        self.events = events.split()
        self.last_node = 3 if {"restart", "crash"} & {*self.events, event} else 2  # fewer nodes are faster
        #: Less than the keep time, so a lock that stays parked is noticed.
        self.settle_s = 2 * LEASE_S if self.last_node == 3 else 0.6 * LEASE_S
        self.stage = stage = KeepStage(self.last_node, stable=kind == "stable")
        self.program, self.observer = stage.program(1, kind == "remote"), stage.program(self.last_node)
        self.program.way = WAY_US if kind == "remote" else self.program.way
        self.program.judge = lambda judge=self.program.judge: (judge(), self.compare_with_table())  # at each frame
        self.threads = Threads(self.program)
        self.client, self.other = self.program.client, self.observer.client
        self.held, self.calls, self.faults = None, [], []
        self.stops_keeping = False  #: the program sends a request for that, which the end of the session may lose
        self.asked_to_keep = False
        self.has_abandoned = False  #: a release that does not wait for its confirmation has returned
        self.may_lose = False  #: an event has given the lock a reason to be lost
        self.may_be_suspended = False  #: until it is resumed
        self.may_stay_parked = False  #: the program cannot know that the table has kept the lock, or cannot free it
        stage.call(self.program, self.client.open)
        for step in steps:
            getattr(self, step)()
            stage.until(self.calls_have_ended)

    @property
    def channel(self):
        return self.client._connection.session.channel

    def calls_have_ended(self):
        return all(call.ended() for call in self.calls)

    def _call(self, flow):
        self.calls.append(self.stage.begin(self.program, flow))

    def _use(self, flow):
        if self.held is not None:
            self._call(flow)

    # -- only for the set-up

    def wait(self):
        self.stage.cluster.advance(PAUSE_S)

    def linger(self):
        self.stage.cluster.advance(0.85)

    def disconnect(self):
        self.program.reset(goes_to=1)

    def space(self):
        self.client, self.other = (self.stage.open(each, "other") for each in (self.program, self.observer))

    # -- calls of the program

    def acquire(self, **options):
        async def flow():
            self.held = await self.client.acquire("r", **options)
            return self.held

        self._call(flow)

    def acquire_kept(self):
        self.asked_to_keep = True
        self.acquire(keep=True)

    def acquire_cached(self):
        self.acquire(cache=True)

    def check(self):
        async def flow():
            if not (self.held.valid or self.held.released or self.may_lose or self.may_be_suspended):
                self.faults.append("the handle was not valid for a moment")

        self._use(flow)

    def release(self):
        self._use(lambda: self.held.release(wait=self.held._record.entry is None))

    def abandon(self):
        async def flow():
            self.held._abandon()
            self.has_abandoned = True

        self._use(flow)

    def retake(self):
        """Release the lock and request it again. The request must not overtake the release."""

        async def flow():
            is_released_by_another_thread = self.held.released and not self.has_abandoned
            if is_released_by_another_thread or {"drain", "undrain"} & set(self.events):
                return
            if not self.held.released:
                self.held._abandon()
            first_channel = self.channel
            may_be_repeated = not first_channel._closed
            again = await self.client.try_lock("r")
            first_try_may_hold_it = may_be_repeated and first_channel._closed
            if again is not None:
                again._abandon()
            elif not (self.may_lose or first_try_may_hold_it):
                self.faults.append("the program's own released lock was in its way")

        self._use(flow)

    def convert(self):
        self.may_lose |= self.may_be_suspended  # an exception outside a block gives the lock up
        self._use(lambda: self.held.convert(Mode.PR))

    def persist(self):
        self.may_lose = self.stops_keeping = True  # a persistent lock is not kept

        async def flow():
            try:
                await self.held.convert(Mode.EX, flags=Flag.PERSISTENT)
            except dlm.NotSupported:
                if not self.asked_to_keep:
                    self.faults.append("a lock that is kept only by default could not become persistent")

        self._use(flow)

    def close(self):
        self.may_lose = self.stops_keeping = True
        daemon_may_be_down = not self.channel.remote and "restart" in self.events
        is_view = self.client is not self.program.client  # closing one waits for no move
        session = self.client._connection.session
        has_ended = session.channel._closed or END in [frame for _, frame in session.channel._down.frames]
        farewell_is_lost = has_ended and not session.closed
        if daemon_may_be_down or is_view or farewell_is_lost:
            self.may_stay_parked = True
        self._call(self.client.close)

    def review_and_close(self):
        """The keeper skips a lock that waits for its RESUME, unless something draws its attention to it."""
        self.client._connection.keeper.attend(self.held._record.kept)
        self.close()

    # -- other events

    def nothing(self):
        """The other threads just continue."""

    def stall(self):
        self.program.stop(round(PAUSE_S * 1e6))

    def break_lock(self):
        if self.held is not None:
            self.may_lose = True
            self.calls.append(
                self.stage.begin(self.observer, lambda: self.other.break_lock("r", fence=self.held.fence))
            )

    def raise_keep(self):
        self._operate("nodes", "configure", settings={"timing.keep_ms": round(1200 * KEEP_S)})

    def drain(self):
        self._operate("dlm", "drain", on=True)

    def undrain(self):
        self._operate("dlm", "drain", on=False)

    def _operate(self, service, verb, **args):
        if self.stage.cluster[1].up:
            self.stage.cluster[1].request(SESSION, 0, service, verb, args)

    def reset(self):
        """The connection ends. The node still reads the requests in flight, but their replies are lost."""
        channel = self.channel
        is_kept = self.held is not None and self.held._kept_until()
        if self.stops_keeping or not (is_kept and channel.remote):
            self.may_lose = self.may_stay_parked = True
        channel._down.send(END)

    def expire(self):
        """The program reaches no node until its keep time is over, and the observer has had the lock."""
        self.may_lose = self.may_stay_parked = True
        node, self.program.goes_to = self.program.goes_to, None
        self.channel.hang_up()
        self.reset()
        self.stage.cluster.advance(2 * KEEP_S)
        self.program.goes_to = node

    def crash(self):
        self.may_be_suspended = True
        self.stage.crash(1)
        self.stage.cluster.scheduler.after(10_000, self.stage.cluster.restart, 1)

    def restart(self):
        """Node 1 restarts gracefully. A remote program moves to node 2."""
        node, scheduler = self.stage.cluster[1], self.stage.cluster.scheduler

        def start_again():
            if node.up:
                scheduler.after(10_000, start_again)
            else:
                self.stage.cluster.restart(1)

        if node.up and not node.leaving:
            self.program.goes_to = 2 if self.channel.remote else 1
            self.may_stay_parked |= self.stops_keeping
            node.leave()
            start_again()

    # -- the trial

    def play(self, place=None, event="nothing", pause_s=PAUSE_S):
        """Play the story, with the event during a pause at the place. Return the places that were reached."""
        paused = []

        def meanwhile():
            paused.append(place)
            try:
                getattr(self, event)()
                self.stage.cluster.advance(pause_s)
            except Exception as error:  # noqa: BLE001 - the paused code might swallow it
                self.faults.append(repr(error))
            self.compare_with_table()

        self.threads.trace(place, meanwhile)
        for each in self.events:
            getattr(self, each)()
        self.stage.cluster.advance(self.settle_s)
        assert paused or place is None, f"the story is not deterministic: it has not reached {place}"
        return self.threads.places()

    def compare_with_table(self):
        """A handle promises no more than the table does."""
        held = self.held
        if held is None or not would_be_valid(held):
            return
        modes = [Mode(lock.mode) for lock in self.stage.kept(self.last_node)]
        if held._kept_until() and held.mode not in [both(mode, held.mode) for mode in modes]:
            self.faults.append("the handle relies on a keep time or a mode that the table does not have")

    def finish(self):
        """All calls return, and the lock is held unless it had a reason to end. Its release leaves nothing."""
        stage, keeper = self.stage, self.client._connection.keeper
        stage.cluster.advance(self.settle_s)
        if self.held is None:
            self.undrain()  # a draining node grants no new lock
        stage.cluster.run_until(self.calls_have_ended, 2 * KEEP_S, "the end of all calls")
        held = self.held
        self.compare_with_table()
        if held is not None and not (held.valid or held.released or self.may_lose):
            self.faults.append(f"the lock is lost: {held._loss_now()}")
        if held is not None and not (held.released or self.may_lose):
            errors = [call.result for call in self.calls if isinstance(call.result, dlm.DLMError)]
            self.faults += [f"a call raised {e!r}" for e in errors if not isinstance(e, dlm.LockBusy)]
        if held is not None and held.valid:
            stage.call(self.observer, lambda: self.other.try_lock("r"))  # the simulator notices two holders
            if stage.parked(self.last_node):
                self.faults.append("the lock was not resumed")
        if held is not None and not held.released:  # a second release would hide a lost one
            held._abandon()
        stage.cluster.advance(2 * KEEP_S if self.may_stay_parked else self.settle_s)
        rows = stage.call(self.observer, lambda: self.other.ls(fresh=True))
        if [holder for row in rows for holder in row.holders if not (holder.orphan or holder.cached)]:
            self.faults.append("the lock stays in the table after its release")
        has_only_released_tickets = bool(keeper.locks) and all(
            kept.is_released and serial in keeper.keeps.tickets for serial, kept in keeper.locks.items()
        )
        if has_only_released_tickets and not keeper.releasing:
            # A confirmed release does not wake the keeper, which polls less often for locks with only a ticket.
            stage.cluster.advance(TICKET_TICK_US / 1e6)
        if keeper.locks or keeper.releasing:
            self.faults.append("the keeper still has the lock after its release")


def places_of(story, event):
    return Trial(story, event).play()


def one_visit_per_line(places, seed):
    """Sample the places, so that frequent lines do not crowd out rare ones."""
    visits, rng = defaultdict(list), Random(seed)
    for place in places:
        visits[place.function, place.line].append(place)
    return [rng.choice(each) for each in visits.values()]


def faults_of(story, event, place, pause_s=PAUSE_S):
    trial = Trial(story, event)
    try:
        trial.play(place, event, pause_s)
        trial.finish()
    except Violation as violation:
        trial.faults.append(str(violation))
    return [
        f"faults_of({story!r}, {event!r}, {place}, {pause_s}): {fault}" for fault in dict.fromkeys(trial.faults)
    ]
