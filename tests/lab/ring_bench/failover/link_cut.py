"""``ring_bench view-change``, the rows of one link of two: it is cut while messages flow, and no program should
notice.

Every node sends a message each 20 ms to sessions at all nodes. After a second link 0 becomes silent for all of
them. Two seconds later, when all nodes have noticed, it works again. The result is the number of views, of messages
that are missing or out of order, and the longest time from a submission to a delivery.
"""

from __future__ import annotations

import statistics
import time
from dataclasses import dataclass
from typing import Any

from tests.lab.ring_bench.failover.cables import Cables
from tests.lab.ring_bench.failover.message_flow import longest_us, sessions_flow, wrong
from tests.lab.ring_bench.failover.subject import LocalSubject
from vsync.helpers.clock import boot_us

BEFORE_S = 1.0
AFTER_S = 2.0
TOLD_S = 30.0
NEVER = 1 << 62


@dataclass(frozen=True, slots=True)
class LinkCut:
    """The effect of one cut."""

    before_ms: float  #: the longest time from submission to delivery before it
    longest_ms: float  #: and from the cut on
    messages: int  #: sent
    wrong: int  #: deliveries missing or out of order
    views: int  #: that any node's sessions were told


def summary(cuts: list[LinkCut]) -> dict[str, Any]:
    """Summarize several cuts: the worst, not the median, as the promise is about every message."""
    return {
        "longest_ms": max(round(cut.longest_ms, 1) for cut in cuts),
        "before_ms": max(round(cut.before_ms, 1) for cut in cuts),
        "median_longest_ms": round(statistics.median(cut.longest_ms for cut in cuts), 1),
        "messages": sum(cut.messages for cut in cuts),
        "wrong": sum(cut.wrong for cut in cuts),
        "view_changes": sum(cut.views for cut in cuts),
        "all_longest_ms": [round(cut.longest_ms, 1) for cut in cuts],
    }


def watch_a_cut(cluster: LocalSubject, cables: Cables) -> LinkCut:
    """Cut link 0 and repair it, while messages flow. Raises ``ClusterError``, ``NotSeen``.

    The cluster must not have had this lately: a link that fails again is not used for some time.
    """
    _wait_links(cluster, 0, "up")
    _wait_links(cluster, 1, "up")
    with cluster.watch(cluster.names) as watch, sessions_flow(cluster.nodes) as flow:
        watch.until(cluster.names, TOLD_S)
        began = boot_us()
        time.sleep(BEFORE_S)
        cut = boot_us()
        cables.cut()
        time.sleep(AFTER_S)  # without asking the nodes meanwhile: that would take time from the messages
        _wait_links(cluster, 0, "down")
        cables.heal()
        _wait_links(cluster, 0, "up")
    return LinkCut(
        before_ms=longest_us(flow, began, cut) / 1000,
        longest_ms=longest_us(flow, cut, NEVER) / 1000,
        messages=sum(flow.sent.values()),
        wrong=wrong(flow),
        views=max(watch.views.values()) - 1,
    )


def _wait_links(cluster: LocalSubject, link: int, state: str) -> None:
    """Wait until this link has this state between all nodes."""

    def reached() -> bool:
        rows = [row for name in cluster.names for row in (cluster.status(name) or {})["transport"]["links"]]
        return all(row["state"] == state for row in rows if row["link"] == link)

    cluster.wait(reached, f"link {link} is not {state} everywhere")
