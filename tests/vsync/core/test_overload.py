"""A node takes on as much new work as fits between two visits of the token."""

import pytest

from dlm.protocol.modes import EX, NL
from dlm.table.bodies import Cause
from dlm.table.messages import Kind
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.live.cores import Cores
from tests.mutation import fails_with, named
from vsync.core.overload import LEAST, LEAST_WINDOW, MOST_WINDOW, TARGET
from vsync.service import Credentials
from vsync.types import limits

GREEDY, OTHER = 7, 8  #: sessions of two users
FIRST = 10_000  #: a handle number that ``SlowCores.locks`` does not reach


class SlowCores(Cores):
    """Each message that node 2 delivers takes ``cost`` µs. ``visits`` has the time of each visit at node 1."""

    cost = 0
    is_cut = False
    stop_when = bool  #: is asked after each output

    def __init__(self, count=2, **more):
        self.visits, self._delivered = [], 0
        super().__init__(count, **more)
        for session in (GREEDY, OTHER):
            self[1].open_session(session, Credentials(session, 1000 + session, 1), self.now)
        self.admission, self._numbers = self[1].admission, iter(range(1, 1 << 20))

    def is_lost(self, source, target, frame):
        return self.is_cut

    def _output(self, node, output):
        super()._output(node, output)
        delivered = self[len(self.cores)].engine.counters["delivered"]
        self.now += self.cost * (delivered - self._delivered)
        self._delivered, visited = delivered, self[1].engine.ring.last_accepted
        if [visited] != self.visits[-1:]:
            self.visits.append(visited)
        if self.stop_when():
            raise StopIteration

    def send(self, session, verb, service="dlm", **args):
        """Hand in a request without carrying anything out, and return the key of its answer."""
        self._rid += 1
        self[1].request(session, self._rid, service, verb, args, self.now)
        return 1, session, self._rid

    def locks(self, session, count):
        numbers = [next(self._numbers) for _ in range(count)]
        return [self.send(session, "lock", h=h, name=b"r%d" % h, mode=EX) for h in numbers]

    def until_answered(self, keys):
        limit = self.now + 60_000_000
        while not all(key in self.answers for key in keys):
            assert self.now < limit
            self.run(10_000)
        return [self.answers[key] for key in keys]


def test_visits_stay_short_if_another_member_is_slow():
    cores = SlowCores()
    cores.cost, view = 2_000, cores[1].view
    first = len(cores.visits)
    assert all(answer.ok for answer in cores.until_answered(cores.locks(GREEDY, 2_000)))
    gaps = [
        later - earlier for earlier, later in zip(cores.visits[first:], cores.visits[first + 1 :], strict=False)
    ]
    assert max(gaps) < cores[1].config.timing.token_retransmit
    assert cores[1].view is view


def test_the_allowance_grows_on_fast_members_and_expires_in_an_idle_ring():
    cores = SlowCores()
    keys, most = cores.locks(GREEDY, 2_000), 0
    while keys[-1] not in cores.answers:
        cores.run(20)
        most = max(most, cores.admission.allowance)
    assert most > 10 * LEAST
    cores.run(1_000_000)
    assert cores.admission.allowance == LEAST


def call_steadily(cores, count):
    """Lock a new name every millisecond. Return how many of the requests had to wait for the token."""
    waited = 0
    for _ in range(count):
        cores.locks(GREEDY, 1)
        waited += bool(cores.admission.waiting)
        cores.run(1_000)
    return waited


def steady_cores():
    """Return three nodes just after a visit. The first has had a steady caller, and forwards its messages."""
    cores = SlowCores(3)
    call_steadily(cores, 500)
    visits = len(cores.visits)
    while len(cores.visits) == visits:
        call_steadily(cores, 1)
    return cores


def test_a_steady_caller_does_not_call_the_token():
    assert not call_steadily(steady_cores(), 1_000)


def test_a_pause_saves_up_no_more_than_one_allowance():
    cores = steady_cores()
    cores.now += cores[1].config.timing.hold // 2
    keys = cores.locks(GREEDY, 500)
    assert len(keys) - len(cores.admission.waiting[GREEDY]) == cores.admission.allowance > LEAST


def test_the_allowance_does_not_refill_while_messages_wait_for_the_token():
    """Nobody works them off, so the next visit would have to send more than one allowance."""
    cores = steady_cores()
    cores[1].submit(b"\xff", safe=True)
    cores[1].submit(b"\xff")
    count = 0
    while not cores.admission.waiting and count < 500:
        cores.now += 1_000
        count += len(cores.locks(GREEDY, 1))
    assert count <= cores.admission.allowance + 1


@pytest.mark.parametrize("kind", ["lock", "multi-lock", "group message"])
def test_work_does_not_pile_up_behind_a_large_message(kind):
    """That message takes several quick visits, and all that waits behind it would leave in the last one."""
    cores = SlowCores(packet_bytes=15_000)
    cores.call(1, "group", "join", GREEDY, group="g")
    cores.send(GREEDY, "send", "group", group="g", data=bytes(1_000_000))
    if kind == "lock":
        keys = cores.locks(GREEDY, 4 * LEAST)
    elif kind == "multi-lock":
        wanted = {h: [(b"m%d" % (h + part), EX) for part in range(8)] for h in range(8, 4 * LEAST + 8, 8)}
        keys = [cores.send(GREEDY, "lock_all", h=h, locks=locks) for h, locks in wanted.items()]
    else:
        keys = [cores.send(GREEDY, "send", "group", group="g", data=b"small") for _ in range(4 * LEAST)]
    engine, allowances, queued = cores[1].engine, set(), []

    def note():
        if engine.pieces:
            allowances.add(cores.admission.allowance)
            queued.append(len(engine.queue))

    cores.stop_when = note
    assert all(answer.ok for answer in cores.until_answered(keys))
    assert 0 < max(queued) <= len(keys) // 4
    assert allowances == {LEAST}


def test_an_idle_ring_has_shown_no_rate():
    cores = steady_cores()
    cores.run(1_000_000)
    assert call_steadily(cores, LEAST + 1)


@fails_with(named(MUTANTS, "overload: the allowance may fall to zero"))
def test_the_allowance_never_falls_to_zero():
    cores = SlowCores()
    cores.cost = int(2 * TARGET * cores[1].config.timing.hold) // LEAST

    def check():
        assert cores.admission.allowance >= LEAST

    cores.stop_when = check
    cores.until_answered(cores.locks(GREEDY, 10 * LEAST))
    assert cores.admission.allowance == LEAST


def test_users_take_turns_however_many_sessions_they_have():
    cores = SlowCores()
    for session in range(100, 200):
        cores[1].open_session(session, Credentials(session, 1000 + GREEDY, 1), cores.now)
    greedy = [key for session in range(100, 200) for key in cores.locks(session, 5)]
    (other,) = cores.locks(OTHER, 1)
    cores.until_answered(greedy)
    assert list(cores.answers).index(other) < 2 * LEAST


def test_releases_and_questions_do_not_wait_for_the_allowance():
    cores = SlowCores()
    cores.until_answered(cores.locks(OTHER, 2))
    cores.locks(GREEDY, 2 * LEAST)
    cores.send(OTHER, "unlock", h=1)
    cores.send(OTHER, "convert", h=2, mode=NL)
    cores.send(OTHER, "status", "node")
    assert list(cores.admission.waiting) == [GREEDY]


@pytest.mark.parametrize("verb", ["keep", "resume", "cancel", "unlock", "waiting"])
def test_what_keeps_or_ends_a_lock_is_no_new_work(verb):
    assert Cores(1)[1].by_name["dlm"].new_work(verb, {"h": 1, "mode": EX}) == 0


def test_a_multi_lock_counts_for_all_its_names():
    cores = SlowCores()
    cores.send(GREEDY, "lock_all", h=1_000, locks=[(b"m%d" % number, EX) for number in range(LEAST)])
    cores.locks(GREEDY, 1)
    assert cores.admission.waiting


def test_group_messages_wait_too_and_keep_their_order():
    cores = SlowCores()
    cores.call(1, "group", "join", GREEDY, group="g")
    sent = [b"%d" % number for number in range(5 * LEAST)]
    keys = [cores.send(GREEDY, "send", "group", group="g", data=data) for data in sent]
    assert cores.admission.waiting
    cores.until_answered(keys)
    cores.run(500_000)
    assert [push.data["data"] for _, push in cores.pushes if "data" in push.data] == sent


def test_private_names_cost_nothing():
    cores = SlowCores()
    cores.until_answered(cores.locks(GREEDY, 1))
    cores.until_answered([cores.send(GREEDY, "unlock", h=1)])
    for h in range(2, 2 * LEAST):
        cores.send(GREEDY, "lock", h=h, name=b"r1", mode=EX)
        cores.send(GREEDY, "unlock", h=h)
    assert not cores.admission.waiting


def test_neither_a_release_nor_the_end_of_a_session_overtakes_a_waiting_request():
    cores = SlowCores()
    cores.call(2, "dlm", "lock", h=1, name=b"v", mode=NL)
    cores.call(1, "dlm", "lock", GREEDY, h=1_000, name=b"v", mode=EX)
    cores.locks(GREEDY, 2 * LEAST)
    cores.send(GREEDY, "unlock", h=1_000, valblk=True, value=b"last words")
    cores[1].hung_up(GREEDY, cores.now)
    cores[1].close_session(GREEDY, cores.now)
    assert cores.call(2, "dlm", "convert", h=1, mode=EX, valblk=True)["value"] == b"last words"
    assert cores.call(2, "dlm", "lock", h=2, name=b"r%d" % (2 * LEAST), mode=EX)["fence"]
    assert GREEDY not in cores[1].sessions


def test_a_stalled_ring_still_takes_requests():
    cores = SlowCores()
    cores.is_cut = True
    cores.locks(GREEDY, 10 * limits.POSTPONED)
    cores.locks(OTHER, 1)
    cores.run(2 * cores[1].config.timing.token_retransmit)
    assert list(cores.admission.waiting) == [GREEDY]


@fails_with(named(MUTANTS, "overload: the token rests while requests wait for it"))
def test_requests_that_have_gathered_without_a_quorum_leave_in_short_visits():
    cores = SlowCores()
    cores.is_cut = True
    cores.run(3_000_000)
    keys = cores.locks(GREEDY, 1_000)
    assert not cores.admission.waiting
    cores.is_cut, cores.cost = False, 2_000
    longest = 0
    while keys[-1] not in cores.answers:
        cores.run(1_000)
        longest = max(longest, len(cores[1].engine.queue))
    gaps = [later - earlier for earlier, later in zip(cores.visits[-20:], cores.visits[-19:], strict=False)]
    assert max(gaps) < cores[1].config.timing.token_retransmit
    assert longest < 10 * LEAST


@fails_with(named(MUTANTS, "overload: the node always offers the largest window"))
def test_the_window_is_divided_only_in_an_overload():
    cores = SlowCores()
    assert cores.call(1, "node", "window") == {"requests": MOST_WINDOW}
    for session in range(100, 130):
        cores[1].open_session(session, Credentials(session, 1000, 1), cores.now)
        cores.locks(session, LEAST)
    assert cores.call(1, "node", "window") == {"requests": LEAST_WINDOW}


def test_a_single_node_lets_nothing_wait():
    cores = SlowCores(1)
    cores.locks(GREEDY, 10 * LEAST)
    assert not cores.admission.waiting


def test_users_get_equal_work_and_not_equal_turns():
    cores = SlowCores()
    cores.locks(GREEDY, LEAST)
    large = [
        cores.send(GREEDY, "lock_all", h=1_000 * n, locks=[(b"m%d/%d" % (n, part), EX) for part in range(50)])
        for n in range(1, 10)
    ]
    small = cores.locks(OTHER, 100)
    cores.until_answered(large + small)
    order = list(cores.answers)
    assert order.index(small[-1]) < order.index(large[3])


def test_a_user_whose_requests_get_their_turns_is_not_held_for_those_of_another():
    cores = SlowCores()
    cores.cost, held = 1_000, set()
    cores.locks(GREEDY, 20 * limits.POSTPONED)
    for _ in range(limits.POSTPONED // 2):
        keys = cores.locks(OTHER, 4)
        while keys[-1] not in cores.answers:
            cores[1].fire(cores.now)
            cores._carry()
        held |= cores[1].under_way.held.keys()
    assert cores.admission.waiting
    assert held == {GREEDY}


def test_a_message_beside_the_table_does_not_overtake_the_operations_that_have_gathered():
    cores = SlowCores()
    cores.is_cut = True
    cores.run(3_000_000)
    cores.locks(GREEDY, 10 * LEAST)
    cores.is_cut, node = False, cores[1].by_name["dlm"]
    cores.stop_when = lambda: node.replica.open
    with pytest.raises(StopIteration):
        cores.run(5_000_000)
    assert node.replica.outbox.unsent
    node.questions.send(Kind.NO_HOLDERS, Cause(0, *cores[1].view.id, 0))
    assert node.questions.unsent
    cores.stop_when = bool
    cores.run(500_000)
    assert not node.questions.unsent


@pytest.mark.long
def test_a_resting_token_does_not_let_a_flood_of_releases_through():
    cores, count = SlowCores(), 4 * limits.MESSAGES
    cores.until_answered(cores.locks(GREEDY, count))
    for h in range(1, count + 1):  # so the names are replicated, and each release is a message
        cores.call(2, "dlm", "lock", h=h, name=b"r%d" % h, mode=NL)
    cores[1].submit(b"\xff")  # the token rests at the last sender
    cores.run(3_000_000)
    while cores[1].engine.ring.held is None:
        cores.run(1_000)
    cores[1].release_sessions()
    before = cores[1].engine.counters["messages_tx"]
    for h in range(1, count + 1):
        if cores[1].under_way.held:
            break
        cores.send(GREEDY, "unlock", h=h)
        if not h % 16:  # the end of a turn
            cores[1].flush(cores.now)
    assert 0 < cores[1].engine.counters["messages_tx"] - before < 2 * limits.MESSAGES


def waiting_crowd(count, names, **args):
    """Return cores where the greedy user has so many waiting requests, each for so many names, and their keys."""
    cores = SlowCores()
    wanted = [(b"taken%d" % number, EX) for number in range(names)]
    cores.call(2, "dlm", "lock_all", h=1, locks=wanted)
    verb, what = ("lock_all", {"locks": wanted}) if names > 1 else ("lock", {"name": wanted[0][0], "mode": EX})
    keys = [
        cores.send(GREEDY, verb, h=h, owner=h, **what, **args) for h in range(FIRST, FIRST + count * names, names)
    ]
    cores.run(1_000_000)
    assert not cores.admission.waiting
    assert cores.answers.keys().isdisjoint(keys)
    return cores, keys


def time_out(cores):
    """Let all timeouts expire between two visits."""
    cores.run(cores[1].by_name["dlm"].operations.timeouts.next_deadline() - cores.now - 10_000)
    cores.now += 100_000
    for _ in range(10):
        cores[1].fire(cores.now)


def answers_before_another_user(cores, keys):
    """Return how many of these requests get their reply before a lock that another user requests now."""
    (other,) = cores.locks(OTHER, 1)
    cores.until_answered([*keys, other])
    order = list(cores.answers)
    return len(set(order[: order.index(other)]).intersection(keys))


@pytest.mark.parametrize(("count", "names"), [(100, 1), (10, 20)])
def test_timeouts_take_turns_with_the_requests_of_other_users(count, names):
    cores, keys = waiting_crowd(count, names, timeout_us=1_500_000)
    time_out(cores)
    assert answers_before_another_user(cores, keys) * names <= 4 * LEAST
    assert {cores.answers[key].data["code"] for key in keys} == {"timeout"}


def test_timeouts_of_conversions_take_turns_too():
    cores, numbers = SlowCores(), range(FIRST, FIRST + 100)
    cores.call(2, "dlm", "lock_all", h=1, locks=[(b"%d" % h, EX) for h in numbers])
    cores.until_answered([cores.send(GREEDY, "lock", h=h, name=b"%d" % h, mode=NL) for h in numbers])
    keys = [cores.send(GREEDY, "convert", h=h, mode=EX, timeout_us=1_500_000) for h in numbers]
    cores.run(1_000_000)
    time_out(cores)
    assert answers_before_another_user(cores, keys) <= 4 * LEAST


def test_withdrawals_of_multi_locks_take_turns_with_the_requests_of_other_users():
    cores, keys = waiting_crowd(10, 20)
    for first in range(FIRST, FIRST + 200, 20):
        cores.send(GREEDY, "unlock_all", locks=[{"h": first + part} for part in range(20)])
    assert answers_before_another_user(cores, keys) * 20 <= 4 * LEAST


def test_a_release_does_not_wait_behind_the_timeouts_of_its_session():
    cores, _ = waiting_crowd(100, 1, timeout_us=1_500_000)
    cores.until_answered(cores.locks(GREEDY, 1))
    time_out(cores)
    cores.send(GREEDY, "unlock", h=1)
    assert cores.admission.waiting
    assert GREEDY not in cores.admission.waiting


@pytest.mark.parametrize("event", ["release", "end", "cut"])
def test_timeouts_that_wait_for_their_turn_leave_nothing_behind(event):
    cores, keys = waiting_crowd(10, 10, timeout_us=1_500_000)
    time_out(cores)
    assert cores.admission.waiting
    if event == "end":
        cores[1].close_session(GREEDY, cores.now)
    elif event == "cut":
        cores.is_cut = True
        cores.until_answered(keys)
        cores.is_cut = False
    cores.call(2, "dlm", "unlock_all", locks=[{"h": h} for h in range(1, 11)])
    for answer in cores.until_answered([] if event == "end" else keys):
        if "locks" in answer.data:
            cores.send(GREEDY, "unlock_all", locks=[{"h": row["h"]} for row in answer.data["locks"]])
    wanted = [(b"taken%d" % number, EX) for number in range(10)]
    assert "locks" in cores.until_answered([cores.send(OTHER, "lock_all", h=1, locks=wanted)])[0].data
    assert not cores.admission.waiting
