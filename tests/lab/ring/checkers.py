"""All checkers of the ordered stream in one object, which ``SimCluster`` attaches to its trace."""

from __future__ import annotations

from tests.lab.ring.evs_messages import MessageRules
from tests.lab.ring.interrupted_view_rules import InterruptedViewRules
from tests.lab.ring.liveness_rules import LivenessRules
from tests.lab.ring.quorum_rules import QuorumRules
from tests.lab.ring.trace import Trace
from vsync.testing.evs_views import ViewRules
from vsync.types.timing import Timing
from vsync.types.views import Peer, QuorumConfig


class Checkers:
    """EVS-E1..E24, E27, QUO-Q1/Q2, CHAIN-C7, K7 and K8, incremental: each event costs a few dictionary look-ups."""

    def __init__(
        self, trace: Trace, peers: tuple[Peer, ...], timing: Timing, quorum: QuorumConfig | None = None
    ) -> None:
        self.views = ViewRules()
        self.messages = MessageRules()
        self.quorum = QuorumRules(peers, quorum)
        self.attempts = InterruptedViewRules()
        self.liveness = LivenessRules(timing, len(peers))
        for checker in (self.views, self.messages, self.quorum, self.attempts, self.liveness):
            trace.attach(checker)
