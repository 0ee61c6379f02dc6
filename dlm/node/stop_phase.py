"""How far the graceful stop of a node has come, and which requests the node still accepts.

A node that simply exited would count as failed: the others would wait for its leases, and might fence it. A
stopping node therefore lets its clients have their locks kept, closes its *handles*, which are the locks of its
clients, and only then says *goodbye* in the ordered sequence. ``Departure`` does the work of each phase, and
reports the events. All other parts only ask::

                PREPARE            ANNOUNCE
    RUNNING ─────────────▶ ASKED ───────────▶ KEEPING
       │                     │ LEAVE             │ LEAVE
       │                     ▼                   ▼      NEED_GOODBYE                SEND_GOODBYE
       │                 OVERTAKEN ─────────▶ CLOSING ───────────────▶ GOODBYE_DUE ─────────────▶ GOODBYE_SENT
       │                           ANNOUNCE      ▲                          ▲                          │
       └─────────────────────────────────────────┘                          └──────────────────────────┘
              LEAVE, without a keep time                                            NEED_GOODBYE

Invariants
----------
1. A stop cannot be undone. Only the goodbye is repeated, because a view may admit the node again.
2. ANNOUNCE and the closing of the handles wait in the backlog, in this order, so that they overtake no request.
3. From LEAVE on, the node gives no lease and accepts no new lock.
4. The goodbye lets the other members grant this node's locks immediately. The node therefore sends it only when
   each holder's library has confirmed its loss, or else when the last lease has expired.

How long a stop takes
---------------------
The node waits for its clients in KEEPING for at most ``PREPARE_LIMIT_US`` or one lease, whichever is longer
(``GracefulStop``). After LEAVE, it has one lease plus 2 s to deal with its holders, its backlog and its replies. If
that is not enough, it leaves without a goodbye, and the other nodes treat it as failed. An operator should
therefore run ``vsync drain`` first if very many requests are waiting.

Two states that are independent of the phase
--------------------------------------------
* A *drain* (``drained_by``). An operator begins and undoes it while the node runs. From ANNOUNCE on, the stop
  drains the node itself, permanently and also for NL locks. A stop without a keep time does not drain.
* A *pause* (``Replica.paused``). It begins when the members that stay would have no quorum (``FullStop``, M15), so
  a node that keeps running pauses too, and a view can resume it. It refuses no request, but defers the grants.
  Paused members also take cached locks back, and tell their clients to have their locks kept. Remote clients do not
  move, because no node would serve them for long.

What a stopping node needs from the other members
-------------------------------------------------
* Each paused member reports when its clients are done, or when no lock has been kept for a lease. The stopping
  nodes wait for all reports, and for each other's goodbye, because a node without one counts as failed.
* A member that is still receiving the table cannot continue it. A stopping node therefore waits until all members
  have the table, or, if a quorum stays, until one of the staying members has it. That also holds in a view that
  forms while the node is already saying goodbye, for example with nodes that were quicker to restart.
"""

from __future__ import annotations

from enum import Enum, IntEnum, auto

from dlm.protocol.arguments import BadArgument
from dlm.protocol.modes import EX, NL

BY_STOP = "a stop"  #: Who has begun the drain of a node that stops.
LEAVES = "this node is leaving"
DRAINS = "this node is draining for a restart and grants no new locks; vsync drain --undo cancels the drain"


class Phase(IntEnum):
    """Only ``RUNNING`` is false."""

    RUNNING = 0
    ASKED = auto()  #: The announcement waits in the backlog.
    KEEPING = auto()  #: Clients and members know of the stop. The clients have their locks kept, or move away.
    OVERTAKEN = auto()  #: Like ``CLOSING``, but the announcement still waits in the backlog.
    CLOSING = auto()  #: The handles are being closed.
    GOODBYE_DUE = auto()  #: The goodbye waits until the holders know of their loss, and for a primary view.
    GOODBYE_SENT = auto()  #: The node stays until it is delivered, and while stopping members need its vote.


class Event(Enum):
    """What moves a stop forward."""

    PREPARE = auto()  #: The node is asked to stop, and locks can be kept.
    ANNOUNCE = auto()  #: The backlog has reached that request.
    LEAVE = auto()  #: The clients and the members are ready, or the node does not wait for them any longer.
    NEED_GOODBYE = auto()  #: All handles are closed, and the table has no goodbye of this membership.
    SEND_GOODBYE = auto()


_TRANSITIONS = {
    (Phase.RUNNING, Event.PREPARE): Phase.ASKED,
    (Phase.RUNNING, Event.LEAVE): Phase.CLOSING,
    (Phase.ASKED, Event.ANNOUNCE): Phase.KEEPING,
    (Phase.ASKED, Event.LEAVE): Phase.OVERTAKEN,
    (Phase.KEEPING, Event.LEAVE): Phase.CLOSING,
    (Phase.OVERTAKEN, Event.ANNOUNCE): Phase.CLOSING,
    (Phase.CLOSING, Event.NEED_GOODBYE): Phase.GOODBYE_DUE,
    (Phase.GOODBYE_DUE, Event.SEND_GOODBYE): Phase.GOODBYE_SENT,
    (Phase.GOODBYE_SENT, Event.NEED_GOODBYE): Phase.GOODBYE_DUE,
}


class Stop:
    """The phase and the drain of one node."""

    def __init__(self) -> None:
        self.phase = Phase.RUNNING  #: Only ``advance`` writes it.
        self.deadline = 0  #: Set once, with PREPARE: when the node leaves even if its clients make progress.
        self.drained_by = ""  #: Who has begun the drain, or empty. Only ``operators.drain`` writes it.

    def advance(self, event: Event) -> None:
        """Make a transition. An event without an arrow in the diagram, such as a repeated one, changes nothing."""
        self.phase = _TRANSITIONS.get((self.phase, event), self.phase)

    @property
    def is_announced(self) -> bool:
        """True from ANNOUNCE on, so never in a stop without a keep time."""
        return bool(self.deadline) and self.phase not in (Phase.ASKED, Phase.OVERTAKEN)

    @property
    def is_leaving(self) -> bool:
        """True from LEAVE on."""
        return self.phase >= Phase.OVERTAKEN

    def refusal(self, verb: str, mode: int = EX) -> str:
        """Return why a request for a new lock is refused now, or an empty string if it is accepted.

        An operator's drain accepts NL locks, which exclude nobody, and resumed locks, which are held already. In a
        drain, a conversion from NL counts as a new lock. All other conversions, and all releases, are accepted.
        """
        if not self.phase and not self.drained_by:
            return ""
        if verb == "resume":
            return LEAVES if self.is_announced or self.is_leaving else ""
        if self.drained_by == BY_STOP:
            return LEAVES
        if self.drained_by and mode != NL:
            return DRAINS
        return LEAVES if self.is_leaving else ""

    def admit(self, verb: str, mode: int = EX) -> None:
        """Raise the ``refusal``, if there is one. Clients treat the daemon as away, and try again."""
        if text := self.refusal(verb, mode):
            raise BadArgument(text, code="lost")
