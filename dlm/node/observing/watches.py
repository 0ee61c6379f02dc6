"""Tells this node's clients when the published holders of a name change.

All watches of one name share a *topic*, which remembers what they were last shown. The table's history reports
each name that an event touches. A *review* then compares only those names with what was shown, and the difference
goes to all watches. One change therefore costs work that is linear in the holders and in the watches.

Invariants:

* A watch joins its topic only after a ``Read``, so it begins no older than anything that was confirmed before.
* A difference leaves only when all members have its position, so no failure can undo it.
* A topic has one difference in flight. Changes in the meantime merge into the next, so observers may skip states.
* When the node loses its quorum or its table, every watch begins again with a ``Read``, and gets all rows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from dlm.node.locks.confirmations import Confirmations
from dlm.node.locks.handles import Sessions
from dlm.node.observing.reads import AT_ONCE, RETRY_US, Read, Reads
from dlm.node.observing.rows import GATE, permit_keys, rows_of, shared
from dlm.protocol.arguments import BadArgument
from dlm.table import turn_budget
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.lockspaces import Space
from dlm.table.turn_budget import ITEM_COST
from dlm.types.recipe_names import gate_of
from dlm.types.status import HolderRow
from vsync.service import Host
from vsync.types import limits
from vsync.types.limits import Shares

PAGE_ROWS = 256  #: in one push, so that it fits into a frame
NO_QUORUM = "this node is not in a primary view"


class News(NamedTuple):
    """All rows of a topic, or a difference."""

    is_whole: bool
    added: Sequence[HolderRow]
    removed: Sequence[int]  #: fencing tokens
    waiting: int  #: requests for a permit


class Watch:
    """One request ``watch``. It is answered after its first state, and lasts until ``unwatch``."""

    def __init__(self, session: int, number: int, space: Space, key: bytes, has_permits: bool = False) -> None:
        self.session, self.number, self.space = session, number, space
        self.subject = key, has_permits
        self.rid = 0  #: until the reply
        self.fails = False  #: before the reply, its client prefers an error to waiting for a quorum
        self.account = 0
        self.read: Read | None = None
        self.topic: Topic | None = None

    def tell(self, host: Host, news: News) -> Iterator[int]:
        """Steps of a job: push the news, a page at a time."""
        for start in range(0, len(news.added) or 1, PAGE_ROWS):
            rows = news.added[start : start + PAGE_ROWS]
            page: dict[str, Any] = {"w": self.number, "added": rows, "waiting": news.waiting}
            if not start:
                page |= {"whole": True} if news.is_whole else {"removed": news.removed}
            if start + PAGE_ROWS < len(news.added):
                page["more"] = True
            host.push(self.session, "dlm", "watched", page)
            yield ITEM_COST + len(rows) + len(news.removed) // 8
        host.reply(self.session, self.rid, {})
        self.rid = 0

    def tell_cut_off(self, host: Host) -> None:
        """Say that no news will come until the node has a quorum again."""
        host.push(self.session, "dlm", "watched", {"w": self.number, "cut_off": True})

    def tell_end(self, host: Host) -> None:
        """Say that the session has lost its lockspace."""
        host.refuse(self.session, self.rid, "no_space", "its lockspace has been closed or released")
        host.push(self.session, "dlm", "watched", {"w": self.number, "ended": True})

    def is_wanted(self, host: Host) -> bool:
        """False if its client has lost interest without ``unwatch``."""
        return True


class Topic:
    """What the watches of one name have been shown."""

    def __init__(self, key: bytes, has_permits: bool) -> None:
        self.key, self.gate = key, key + GATE if has_permits else b""
        self.watches: dict[Watch, bool] = {}  #: each with whether it has had all rows
        self.shown: dict[bytes, dict[int, HolderRow]] = {}  #: by name; none is empty
        self.waiting = 0
        self.touched: dict[bytes, None] = {}
        self.change_number = -1  #: of the table at the last review. A deferred change touches names only later
        self.is_sending = False
        self.is_due = False  #: it needs a review, now or when it has stopped sending


class Watches:
    """Those of one node."""

    def __init__(self, replica: Replica, sessions: Sessions, reads: Reads, confirmations: Confirmations) -> None:
        self._replica, self._sessions, self._reads = replica, sessions, reads
        self._host, self._confirmations = replica.host, confirmations
        self._shares = Shares(limits.LOCK_WATCHES, replica.host.config.uid)
        self._by_session: dict[int, dict[int, Watch]] = {}
        self.topics: dict[tuple[bytes, bool], Topic] = {}
        self._due: dict[Topic, None] = {}
        self._delayed: dict[Topic, None] = {}  # until ``_retry_at``, unless a change comes first
        self._sending: deque[Iterator[int]] = deque()  # jobs of ``_send``, which share the budget of a turn
        self._outdated: list[Topic] = []  # their watches have yet to begin again
        self._retry_at = self._change_number = 0
        replica.schedule.add(Stage.BACKGROUND, self, "_outdated", lambda: replica.now, self._begin_again)
        replica.schedule.add(Stage.LOCKS, self, "topics", self._next_deadline, self._run, quiet=True)

    # -- requests

    def find(self, session: int, number: int) -> Watch | None:
        """Return a watch by its number."""
        return self._by_session.get(session, {}).get(number)

    def add(self, watch: Watch) -> None:
        """Begin a watch. Raises ``BadArgument``."""
        if self.find(watch.session, watch.number) is not None:
            raise BadArgument(f"watch {watch.number} is in use", code="exists")
        watch.account = self._sessions[watch.session].account
        if self._shares.refusal(watch.account):
            self.review_session(watch.session)
        if why := self._shares.refusal(watch.account):
            raise BadArgument(why, code="too_many")
        self._shares.add(watch.account)
        self._by_session.setdefault(watch.session, {})[watch.number] = watch
        self._begin(watch)

    def remove(self, watch: Watch) -> None:
        """End a watch, and refuse its request if that has no reply yet."""
        own = self._by_session.get(watch.session, {})
        if own.get(watch.number) is not watch:
            return
        del own[watch.number]
        if not own:
            del self._by_session[watch.session]
        self._shares.add(watch.account, -1)
        self._leave_topic(watch)
        if watch.read is not None:
            self._reads.finish(watch.read)
        self._host.refuse(watch.session, watch.rid, "canceled", "the watch has ended")

    def close(self, session: int) -> None:
        """A client has gone."""
        for watch in list(self._by_session.get(session, {}).values()):
            self.remove(watch)

    def review_session(self, session: int) -> None:
        """End the watches for which a session has no right or no use any more."""
        for watch in list(self._by_session.get(session, {}).values()):
            self._stays(watch)

    def _stays(self, watch: Watch) -> bool:
        """End a watch unless its session still has the lockspace open, and wants the news."""
        caller, space = self._sessions.get(watch.session), watch.space
        is_open = caller is not None and caller.spaces.get(space.name) is not None
        if is_open and self._replica.table.spaces.get(space.name) is not None and watch.is_wanted(self._host):
            return True
        watch.tell_end(self._host)
        watch.rid = 0
        self.remove(watch)
        return False

    # -- joining and leaving a topic

    def start_over(self) -> None:
        """The node has left its primary view, or has given up its table."""
        self._outdated += self.topics.values()
        self._forget_topics()
        self._replica.schedule.invalidate()

    def _forget_topics(self) -> None:
        for each in self.topics, self._due, self._delayed, self._sending:
            each.clear()
        self._replica.table.history.on_touch = None

    def _begin_again(self, now: int) -> None:
        for _ in range(AT_ONCE):
            if self._outdated and not self._outdated[-1].watches:
                self._outdated.pop()
            elif self._outdated:
                watch, _ = self._outdated[-1].watches.popitem()
                watch.topic = None
                self._begin(watch)

    def _is_current(self, topic: Topic) -> bool:
        return self.topics.get((topic.key, bool(topic.gate))) is topic

    def _begin(self, watch: Watch) -> None:
        watch.read = Read(
            watch.session, watch.subject[0], partial(self._join, watch), partial(self._cut_off, watch)
        )
        self._reads.add(watch.read)

    def _cut_off(self, watch: Watch, read: Read) -> None:
        if watch.fails and watch.rid:
            self._host.refuse(watch.session, watch.rid, "no_quorum", NO_QUORUM)
            watch.rid = 0
            self.remove(watch)
        else:
            watch.tell_cut_off(self._host)

    def _join(self, watch: Watch, read: Read) -> None:
        self._reads.finish(read)
        topic = watch.topic = self.topics.get(watch.subject) or Topic(*watch.subject)
        self.topics[watch.subject], topic.watches[watch], watch.read = topic, False, None
        self._replica.table.history.on_touch = self.touch
        self._make_due(topic)

    def _leave_topic(self, watch: Watch) -> None:
        if (topic := watch.topic) is None:
            return
        del topic.watches[watch]
        watch.topic = None
        if not topic.watches and self._is_current(topic):
            del self.topics[watch.subject]
            self._due.pop(topic, None)
            self._delayed.pop(topic, None)
            if not self.topics:
                self._forget_topics()

    # -- reviews

    def touch(self, key: bytes) -> None:
        """An event has changed the locks of a name, or one of them has become overdue."""
        topics = self.topics
        above = (gate_of(key) or key).removesuffix(GATE) if GATE in key else key
        for topic in (topics.get((key, False)), topics.get((key, True)), topics.get((above, True))):
            if topic is not None:
                topic.touched[key] = None
                self._make_due(topic)

    def _make_due(self, topic: Topic) -> None:
        topic.is_due = True
        if not topic.is_sending:
            self._due[topic] = None
            self._replica.schedule.invalidate()

    def _next_deadline(self) -> int | None:
        if self._due or self._sending or self._change_number != self._replica.table.change_number:
            return self._replica.now
        return self._retry_at if self._delayed else None

    def _run(self, now: int) -> None:
        if self._change_number != self._replica.table.change_number:
            self._change_number = self._replica.table.change_number
            for topic in self.topics.values():
                self._make_due(topic)
        if self._delayed and now >= self._retry_at:
            self._due |= self._delayed
            self._delayed.clear()
        left = turn_budget.TURN_BUDGET
        for topic in list(islice(self._due, left)):
            if left > 0 and topic in self._due:
                left -= self._review(topic)
        left = turn_budget.TURN_BUDGET
        while self._sending and left > 0:
            left = self._continue_sending(self._sending.popleft(), left)

    def _continue_sending(self, job: Iterator[int], left: int) -> int:
        for cost in job:
            left -= cost
            if left <= 0:
                self._sending.append(job)
                break
        return left

    def _review(self, topic: Topic) -> int:
        """Compare the touched names with what was shown, if they are settled. Return the cost."""
        table, reads = self._replica.table, self._reads
        keys = [*topic.touched]
        if topic.change_number != table.change_number:
            keys += [topic.key, *topic.shown, *(permit_keys(table, topic.gate) if topic.gate else ())]
        keys = [*dict.fromkeys(keys)]
        is_settled = reads.may_tell((topic.key, *keys)) and reads.is_shared(topic.key)
        is_settled = is_settled and not reads.expire_overdue(keys)
        del self._due[topic]  # last, because a look at a name can touch it
        if not is_settled:
            self._retry_at = self._retry_at if self._delayed else self._replica.now + RETRY_US
            self._delayed[topic] = None
            return ITEM_COST + len(keys)
        self._delayed.pop(topic, None)
        difference, cost = self._compare(topic, keys)
        self._due.pop(topic, None)
        topic.touched, topic.change_number, topic.is_due, topic.is_sending = {}, table.change_number, False, True
        send = partial(self._start_sending, topic, self._send(topic, list(topic.watches), difference))
        if table.applied <= self._replica.replay_log.stable:
            send(True)
        else:
            self._confirmations.reply_when_stable(0, 0, send)
        return cost

    def _start_sending(self, topic: Topic, job: Iterator[int], is_stable: bool) -> None:
        if is_stable and self._is_current(topic):  # else ``start_over`` follows, or has come
            self._replica.schedule.invalidate()
            self._sending.append(job)

    def _compare(self, topic: Topic, keys: Sequence[bytes]) -> tuple[News | None, int]:
        """Bring ``topic.shown`` up to date. Return the difference if there is one, and the cost."""
        table, cost = self._replica.table, ITEM_COST
        added: list[HolderRow] = []
        removed: list[int] = []
        for key in keys:
            before, now = topic.shown.pop(key, {}), rows_of(shared(table, key)) if key != topic.gate else {}
            added += [row for fence, row in now.items() if before.get(fence) != row]
            removed += [fence for fence in before if fence not in now]
            cost += 2 * (1 + len(now))
            if now:
                topic.shown[key] = now
        gate = shared(table, topic.gate) if topic.gate else None
        waited, topic.waiting = topic.waiting, len(gate.waiting) if gate else 0
        has_changed = added or removed or waited != topic.waiting
        return News(False, added, removed, topic.waiting) if has_changed else None, cost

    def _send(self, topic: Topic, watches: Sequence[Watch], difference: News | None) -> Iterator[int]:
        """A job: give each watch the difference, or all rows if it is new."""
        whole = None
        for watch in watches:
            if watch.topic is not topic or not self._stays(watch):
                continue
            if not topic.watches[watch] and whole is None:
                whole = News(
                    True, [row for rows in topic.shown.values() for row in rows.values()], (), topic.waiting
                )
            news, topic.watches[watch] = difference if topic.watches[watch] else whole, True
            for cost in watch.tell(self._host, news) if news is not None else (1,):
                yield cost
                if watch.topic is not topic:
                    break
        topic.is_sending = False
        if topic.is_due and topic.watches:
            self._make_due(topic)
