"""Bounds in time and space: EVS-E12, E25 to E28. ``--bounds`` prints how close runs come to them.

A *hop* is the longest delay of a link, a *rotation* one hop for each member. Times are virtual. When the faults
have ended, nothing is lost any more.

E25  A message is delivered everywhere

     - within ``idle`` if the ring is idle: a HOLD_CANCEL, the token on its way to the sender, and the message;
     - within ``idle_safe`` if it is SAFE: two more rotations until every member knows that all have it, and a third
       if the token has overtaken the message;
     - within ``idle_after_loss`` if it is forwarded, and a frame is lost: the members' patience, and the rotations
       that a SAFE message would take;
     - within ``delivery`` if the ring has just lost frames: the token is sent again after ``token_retransmit``, and
       once more, as a slow receiver drops frames until its buffer is empty. Then it goes to the sender, and missing
       packets take two rotations. If the last fault has stalled the ring for so long that a member may give it up,
       the token or the start of that view change must come within ``delivery``. The view change counts for E26.

E26  All nodes are in one ring within ``convergence``

     - a change that began before may fail once more and leave a node out that is alive;
     - that node is tried again after ``MAX_BACKOFF`` token timeouts at most, and found at the next merge interval;
     - the change that takes it in may lose its ring once more;
     - each of the two changes takes eight rotations: JOINs, two for the commit token, five for recovery.

     If a node is on probation, the time counts from the end of that (``simulator.deadline``). By then all messages
     are delivered too, provided that no node had more than ``backlog`` of them waiting.

E27  Until then a node has at most ``views`` regular views: one for the change that was under way, and two for each
     other node, which comes back, and may be left out once more.
"""

from __future__ import annotations

from typing import Any

from tests.lab.ring.liveness_rules import views_to_merge
from tests.lab.ring.simulator.options import Options
from vsync.ring.membership.admission import MAX_BACKOFF
from vsync.ring.ordering import forwarding
from vsync.ring.ordering.window import MAX_OUTSTANDING, PACKETS_PER_VISIT
from vsync.ring.states import HOLD_TIMER
from vsync.testing.evs_views import ViewRules, Violation
from vsync.types.views import MAX_PAYLOAD

SPARE = 8  #: urgent messages of services, beyond the send queue


def convergence(options: Options) -> int:
    """E26, in µs."""
    timing, rotation = options.timing, _hops(options, options.nodes)
    change = timing.token + timing.consensus + 8 * rotation
    return MAX_BACKOFF * timing.token + 2 * timing.merge + 2 * change


def backlog(options: Options) -> int:
    """The number of messages that flow control lets one node send in half the time of E26."""
    rotations = convergence(options) // (2 * _hops(options, options.nodes) or 1)
    return rotations * options.messages_per_visit


def views(options: Options) -> int:
    """E27, a number."""
    return views_to_merge(options.nodes)


def delivery(options: Options) -> int:
    """E25 in a ring that has just become calm, in µs."""
    return 2 * options.timing.token_retransmit + _hops(options, 3 * options.nodes + 2)


def idle(options: Options) -> int:
    """E25 in an idle ring, in µs."""
    return _hops(options, options.nodes + 2)


def idle_after_loss(options: Options, patience: int) -> int:
    """E25 for a forwarded message whose frame is lost, in µs. The author's clock may be slow."""
    return patience + patience * options.drift_ppm // 500_000 + idle_safe(options)


def idle_safe(options: Options) -> int:
    """E25 for a SAFE message in an idle ring, in µs."""
    return _hops(options, 4 * options.nodes + 2)


def _hops(options: Options, count: int) -> int:
    return count * options.links.delay_high


def check_installed(views: ViewRules) -> None:
    """EVS-E12, when the faults have ended."""
    for ring, configuration in views.configurations.items():
        for member in configuration.members if configuration.came_from else ():
            process = views.processes.get(member)
            if process is None or member in configuration.came_from:
                continue
            if process.regular is None or process.regular.id < ring:
                raise Violation("EVS-E12", f"node {member.node} neither installed {ring} nor anything later")


def check_buffers(node: int, core: Any) -> None:
    """EVS-E28. A core without an engine has no buffers."""
    engine = getattr(core, "engine", None)
    if engine is None:
        return
    rings = [engine.ring, *([engine.forming.ring] if engine.forming is not None else [])]
    pieces = MAX_PAYLOAD // engine.config.packet_bytes + 1
    sizes = [
        ("packets of a ring", max(len(ring.packets) for ring in rings), 3 * MAX_OUTSTANDING),
        ("messages in the send queue", len(engine.queue), engine.config.send_queue + SPARE),
        ("pieces being sent", len(engine.pieces), pieces),
        ("pieces put together", max((len(p) for r in rings for p in r.assembling.values()), default=0), pieces),
    ]
    if (state := engine.ring.forwarding) is not None:
        # The last batch of waiting frames may cross the limit, and each ordinary packet may bring a forwarded one.
        most = 2 * forwarding.PACKETS_PER_REST + PACKETS_PER_VISIT + 1
        sizes += [
            ("forwarded packets of one visit", state.numbered, most),
            ("FORWARD frames", len(state.received), forwarding.PACKETS_PER_REST),
            ("bytes of forwarded messages", sum(map(len, state.under_way)), engine.config.packet_bytes),
        ]
        # A timer that is due holds nothing. ``engine.now`` may be older than the input that has set it.
        latest_end = max(engine.now, getattr(core, "now", 0), engine.ring.last_accepted + engine.timing.hold)
        if state.numbered and engine.timers.get(HOLD_TIMER, 0) > latest_end:
            raise Violation("EVS-E28", f"node {node} holds the token for longer than its hold time")
    for what, size, limit in sizes:
        if size > limit:
            raise Violation("EVS-E28", f"node {node} holds {size} {what}, more than {limit}")
