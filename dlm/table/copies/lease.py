"""Leases: how long lock handles are valid, and when grants may be answered after a failure.

The table drops the locks of a vanished node with the view. That node may only be partitioned, and its clients may
still be working. Two times, on different clocks, keep them apart from the next holders (K10)::

    the vanished node   sends the token ├──────── lease ────────┤ its handles are invalid
    any other member       last accepts the token ├──────── grace period ────────┤ it answers grants

The *lease* keeps the handles of this node's clients valid. It counts from when the node *sent* the token that has
now returned, because all members have heard from the node since. A ring of one node renews its own lease. During
the *grace period*, the table grants requests as usual, but the node does not answer them. It lasts a lease plus a
margin for clocks that drift by 1 % (``stretched``), so the clocks need not be synchronized.

Invariants
----------
1. When a member answers a grant, every lease under which an absent node may hold a conflicting lock has expired.
2. Time never changes the table. It only decides when a handle is valid and when a reply may leave.
3. The ``deadline`` moves only while the lease is ``running``: in a primary view in which the node's membership
   continues. Any other view sets it to 0 immediately, which suspends the handles.
4. A handle is valid only in the ``generation`` of its grant. The generation rises when the membership ends, so that
   a later lease cannot revive a lost lock.

When a grace period begins
--------------------------
* A member of the previous primary ring is absent without a goodbye (``left_primary``). A goodbye needs no wait,
  because its sender has invalidated all its handles first.
* This node was not in the ring whose state continues (``entered_primary``). It does not know when that ring last
  had the token, so it counts from the view. It need not wait if all members of that ring come directly from it or
  have said goodbye, and none of the members is still waiting.
* The table starts empty, or remote clients may hold locks that the view does not continue (``wait_for_all``).

Leases of different lengths
---------------------------
The lease may change, and it may differ between nodes until they have agreed on their settings. Each member
reports two numbers in its entry of the commit token (``LeaseReport``, under the key ``ASIDE``). Three rules apply:

* **A node gives the agreed lease, or else the shortest one in its view.** A node that was in a ring with the
  vanished one then only has to wait for its own lease, because no lock of that ring is valid for longer.
* **For locks from before the view, the members wait for the longest lease that any of them knows.** A node may come
  from a ring whose members all had longer leases, and hang before it learns of the shorter one. The wait begins
  when the view is installed, because all have left the earlier rings by then. Then the longer lease is forgotten.
* **A node stores the longest lease that it knows.** After a restart it does not remember the ring, but it still
  reports that lease.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

import msgpack

from dlm.table.copies.surviving_state import StateSummary, ViewDecision
from dlm.table.messages import TAG
from vsync.quorum.counted_node_list import node_list_of
from vsync.quorum.policy import newest_primary
from vsync.service import Host
from vsync.types.views import Entry, Member, RingId, View

DRIFT = (101, 99)  #: clocks may drift by 1 % in either direction: L·(1+ρ)/(1−ρ)
COLD_START = "the cluster has just started, and earlier locks may still be held"
_NO_LIMIT = 1 << 64
GRANULARITY_US = 1_000  #: timers may fire this much too early
ASIDE = 0x100 | TAG  #: beside the tags of services, which are single bytes


def stretched(lease: int) -> int:
    """Return the µs on our clock after which ``lease`` µs have certainly passed on any other."""
    return -(-lease * DRIFT[0] // DRIFT[1]) + GRANULARITY_US


class LeaseReport(NamedTuple):
    """What one member reports, in µs."""

    lease: int  #: from its configuration
    known: int  #: the longest lease that may still matter; 0 if nobody has locks

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb(tuple(self))
        return packed

    @classmethod
    def decode(cls, data: bytes) -> LeaseReport | None:
        """Reverse ``encode``. Return ``None`` for nonsense."""
        try:
            lease, known, *_ = msgpack.unpackb(data)
        except Exception:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
            return None
        sound = type(lease) is int and type(known) is int and 0 < lease <= known
        return cls(lease, known) if sound else None


class Leases(NamedTuple):
    """What the members of a view have reported."""

    by_node: dict[int, int]
    known: int  #: the longest of all that may still matter; 0 if nobody has locks

    def given(self, own: int) -> int:
        """Return how long locks are valid in this view. All members wait for that long, whatever their
        configuration.
        """
        return min([own, *self.by_node.values()])

    def notice(self, name: Callable[[int], str]) -> str:
        """Return a line for people if configurations differ, else nothing."""
        shortest, *longer = sorted(set(self.by_node.values())) or [0]
        if not longer:
            return ""
        reports = (
            f"{lease / 1000:g} at {', '.join(name(node) for node, own in self.by_node.items() if own == lease)}"
            for lease in (shortest, *longer)
        )
        return f"[timing] lease_ms differs: {'; '.join(reports)}. The shortest applies to all; make them equal"


def leases_of(entries: Iterable[Entry]) -> Leases:
    """Return the leases in the entries of a view. A node that does not run the service has no locks and waits for
    nobody.

    The lease that is agreed in this view is known, too. No member reports it in the first view that has it.
    """
    entries = list(entries)
    agreed = [entry.node_list.settings for entry in entries if entry.node_list is not None]
    found = {
        entry.member.node: LeaseReport.decode(entry.announcements.get(ASIDE, b""))
        for entry in entries
        if TAG in entry.announcements
    }
    reports = {node: report for node, report in sorted(found.items()) if report is not None}
    known = max((report.known for report in reports.values()), default=0)
    known = max([known, *(settings.timing.lease for settings in agreed if settings is not None)])
    return Leases({node: report.lease for node, report in reports.items()}, known)


class Lease:
    """The lease and the grace period of one node. All times are µs of its boot-time clock."""

    def __init__(self, lease: int, former: int = 0, now: int = 0) -> None:
        """``lease``: from the configuration. ``former``: what this node stored before a restart, if that was longer
        and may still matter.
        """
        self._own = lease  #: no member of the present ring gives a longer one
        self._lease = lease  #: of the present ring: how long handles are valid
        self._known = former  #: the longest that was given in earlier rings
        self._older = now + stretched(former)  #: until then leases of earlier rings may be valid
        self._stored = lease  #: what the state directory has
        self.generation = 1  #: a handle is valid only while this is the same as at its grant
        self.deadline = 0  #: this node has a lease until then, and may decide alone
        self.grace_until = 0  #: an absent node may have valid leases until then, so grants are not answered yet
        self.unknown_holders_until = 0  #: until then it is not even known which locks it held
        self.grace_since = 0  #: when the grace period began
        self.entered = now  #: of the start, the last regular view, or the end of the catch-up
        self.vanished: tuple[int, ...] = ()  #: the absent nodes, if they are known
        self.why = ""  #: the reason for people, if they are not known
        self.agreed_position = 0  #: names private since this position need no grace period: the absent node knew
        self.running = False  #: in a primary view and a member: the deadline may move
        self.alone = False  #: the ring has one node
        self._last_token = 0  #: when the ring of the current view was last known to be complete
        self._forming = False
        self._limit = _NO_LIMIT  #: the deadline does not move beyond it
        self._before_view = 0  #: the latest deadline that a view has cut short
        self._before_generation = 0  #: the same for a new generation

    @property
    def given_until(self) -> int:
        """No client has been given a later deadline."""
        return max(self.deadline, self._before_view)

    @property
    def ever_given_until(self) -> int:
        """The same, former generations included: a remote client may not know of their end."""
        return max(self.given_until, self._before_generation)

    def all_over(self, now: int) -> int:
        """Return when all leases are over that any member has given so far."""
        return now + stretched(self._longest(now))

    def wait_for_all(self, until: int, now: int, why: str) -> None:
        """Let a grace period for all names last until then."""
        self._wait(until, 0, now, (), why)

    def limit_to(self, until: int | None) -> None:
        """Give no lease beyond this time, or lift that limit."""
        self._limit = _NO_LIMIT if until is None else until
        self.deadline = min(self.deadline, self._limit)

    def announced(self) -> None:
        """The node has left its ring: it reports its state for the next one."""
        self._forming = True

    def report(self, attempts: Sequence[View], now: int) -> LeaseReport:
        """Return what this node reports about leases, as if it had also installed these pending views."""
        known = self._longest(now)
        return LeaseReport(self._own, max(known, *(leases_of(view.entries.values()).known for view in attempts), 0))

    def _longest(self, now: int) -> int:
        """Return the longest lease that a lock may still have, as far as this node knows."""
        return max(self._own, self._known) if now < self._older else self._own

    def on_token(self, host: Host, now: int) -> None:
        """A token was accepted. Tokens of a ring that is being formed do not count for the one that was left."""
        if (not self._forming or host.lease_basis is not None) and (last := host.last_token) > self._last_token:
            self._last_token = last
        self.renew(host, now)

    def renew(self, host: Host, now: int) -> None:
        """Store the longest lease, and extend this node's if that is allowed. A ring of one node needs nobody's
        confirmation.
        """
        longest = self._longest(now) if now < self._older else self._own
        if longest != self._stored:
            self._stored = longest
            host.store_lease(longest)
        if not self.running:
            return
        if self.alone and self._forming:
            return  # it has promised its present lease to the members of the next ring
        basis = now if self.alone else host.lease_basis
        if basis is not None and basis + self._lease > self.deadline:
            deadline = basis + self._lease
            self.deadline = deadline if deadline < self._limit else self._limit  # faster than min()

    def left_primary(self, old: View, view: View, clean: frozenset[Member], applied: int, now: int) -> None:
        """A primary ring was left: if a member is absent without a goodbye, wait for its leases.

        ``applied`` is the position of the last regular delivery there. The absent node has the same order up to
        it, so it agrees about who was master of a name by then.
        """
        came = {entry.member for entry in view.entries.values() if entry.old_ring == old.id}
        gone = tuple(member.node for member in old.members if member not in came and member not in clean)
        if gone:
            until = max(self._last_token + stretched(self._own), self._older)
            self._wait(until, applied, now, gone)

    def entered_primary(self, mine: RingId, summaries: Mapping[int, tuple[Entry, StateSummary]], now: int) -> None:
        """A node that was not in the ring whose state continues waits from the installation of the view on.

        It need not wait if all members of that ring are here or said goodbye, and nobody still waits for an older
        one.
        """
        states = [(entry, summary) for entry, summary in summaries.values() if summary.complete]
        best = max((summary.ring for _, summary in states), default=None)
        if best is not None and best < newest_primary(entry for entry, _ in summaries.values()):
            best = None  # a newer state existed, and holders of its locks may be absent
        if best is not None and mine == best:
            return
        straight = {entry.member for entry, summary in states if entry.old_ring == best}
        missing = any(m not in straight for _, summary in states if summary.ring == best for m in summary.members)
        if best is None or missing or any(summary.waiting for _, summary in summaries.values()):
            why = "nodes that were members before this node joined are absent" if best is not None else COLD_START
            known = leases_of(entry for entry, _ in summaries.values()).known
            self._wait(now + stretched(max(self._own, known)), 0, now, (), why)

    def _wait(self, until: int, applied: int, now: int, gone: tuple[int, ...], why: str = "") -> None:
        if now >= self.grace_until:
            self.vanished, self.grace_since = (), now
        self.vanished, self.why = tuple(sorted({*self.vanished, *gone})), why
        self.agreed_position = min(self.agreed_position, applied) if now < self.grace_until else applied
        if not applied:
            self.unknown_holders_until = max(self.unknown_holders_until, until)
        self.grace_until = max(self.grace_until, until)

    def installed(self, view: View, current: bool, now: int) -> None:
        """A regular view was installed; ``current``: it is primary and this node's membership continues.

        It extends nothing: call ``renew`` when the last messages of the old ring have taken their locks.
        """
        self._forming = False
        self._last_token = self.entered = now
        self.alone = len(view.members) == 1
        leases = leases_of(view.entries.values())
        node_list = node_list_of(view.entries)
        if node_list is not None and node_list.settings is not None:
            # All members have stored it before any of them installs the view.
            self._own = self._lease = node_list.settings.timing.lease
        else:
            self._lease = leases.given(self._own)
        self._known, self._older = leases.known, now + stretched(leases.known)
        self._before_view = self.given_until
        self.deadline = min(self.deadline, now + self._lease)  # so longer leases of earlier rings end soon
        self.running = view.primary and current
        if not self.running:
            self.deadline = 0  # at once, not when the lease would have expired

    def admitted(self, host: Host, current: bool, now: int) -> None:
        """The node has caught up in a primary view; ``current``: its handles may be valid again."""
        self.running, self.entered = current, now
        self.renew(host, now)

    def new_generation(self) -> None:
        """End all handles, as the membership has ended or the node leaves. Call this before the lease is extended
        again.
        """
        self.generation += 1
        self._before_generation = self.ever_given_until
        self.deadline = 0
        self.unknown_holders_until = self.grace_until  # the next table no longer has the locks of absent nodes
        self.agreed_position = 0  # its positions may belong to another history

    def next_deadline(self, pending: bool) -> int | None:
        """Return when a ring of one must renew its lease, or when deferred grants may be answered."""
        first = self.grace_until if pending else None
        # In all other cases ``renew`` would do nothing.
        if self.running and self.alone and not self._forming and self.deadline < self._limit:
            renewal = self.deadline - self._lease + self._lease // 4
            first = renewal if first is None else min(first, renewal)
        return first


# -- remote holders --------------------------------------------------------------------------------------------
# What all nodes wait for because some of them have remote clients. Times are in µs.
#
# A node can end the handles of its local clients at once. A remote client behind a cut relies on its locks until
# its lease is over. So a node with ``[remote]`` reports in the commit token how long its leases still run. If a
# view does not continue that node's locks, as it is not primary or the node starts over, a grace period lasts for
# that time.

REMOTE_ASIDE = 0x300 | TAG
_REMOTE_BYTES = 4  # a lease is an hour at most
_REMOTE_WHY = "remote clients of a node may still hold locks"


def remote_report(lease: Lease, now: int) -> dict[int, bytes]:
    """Return the aside of a node that serves remote clients."""
    rest = min(max(lease.ever_given_until - now, 0), (1 << 8 * _REMOTE_BYTES) - 1)
    return {REMOTE_ASIDE: rest.to_bytes(_REMOTE_BYTES, "big")}


def wait_for_remote(lease: Lease, view: View, decision: ViewDecision, now: int) -> None:
    """A regular view has come: begin the grace period for the remote clients whose locks it ends."""
    for node, entry in sorted(view.entries.items()):
        rest = int.from_bytes(entry.announcements.get(REMOTE_ASIDE, b"")[:_REMOTE_BYTES], "big")
        if rest and not (view.primary and node in decision.continuing):
            lease.wait_for_all(now + stretched(rest), now, _REMOTE_WHY)
