"""What a metric is, and the metrics of a node."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from vsync.monitoring.health.membership import dropped
from vsync.monitoring.health.sick_hosts import SYMPTOMS
from vsync.types.status.node import Link, NodeFacts, Status

Source = TypeVar("Source")


@dataclass(frozen=True, slots=True)
class Metric(Generic[Source]):
    """A counter if its name ends in ``_total``, else a gauge.

    ``read`` returns a number, or with ``labels`` a dictionary from their values to numbers. What is unknown has no
    sample: ``read`` gives ``None``, or raises ``KeyError`` for a part that this node's status lacks.

    Values of labels are fixed words or come from the operator. Users' names would be without bound.
    """

    name: str
    meaning: str
    read: Callable[[Source], Any]
    labels: tuple[str, ...] = ()

    def samples(self, source: Source) -> list[tuple[list[str], float]]:
        """Return the values of the labels and the number of each sample."""
        try:
            found = self.read(source) if self.labels else {(): self.read(source)}
        except KeyError:
            return []
        return [
            ([str(part) for part in (key if isinstance(key, tuple) else (key,))], float(value))
            for key, value in found.items()
            if value is not None
        ]


def seconds(us: int | None) -> float | None:
    """Convert the status's unit of time to that of Prometheus."""
    return None if us is None else us / 1e6


def one_of(states: Iterable[str], present: str | None) -> dict[str, bool]:
    """Return a sample for each state, so that no series comes and goes."""
    return {state: state == present for state in states}


# -- node ------------------------------------------------------------------------------------------------------
# The metrics of a node: quorum, ring, links, pauses, disk and descriptors.

RING_STATES = ("operational", "gather", "commit", "recovery")
DISK_STATES = ("ok", "slow", "hung", "full", "failed", "none")
LINK = ("peer", "link")


def _own(status: Status) -> NodeFacts:
    """The facts of this node. Those of the others are left to their own exporters. Raises ``KeyError``."""
    return {row["id"]: row for row in status["facts"] if row["local"]}[status["node"]["id"]]


def _info(status: Status) -> dict[tuple[str, ...], int]:
    version = _own(status)["version"] if "facts" in status else "unknown"  # as in a ``MemoryCluster``
    return {(status["cluster"], status["node"]["name"], version): 1}


def _counted(*names: str) -> Callable[[Status], int]:
    """The ring lists a counter only once it has counted something."""
    return lambda status: sum(status["ring"]["counters"].get(name, 0) for name in names)


def _each_link(read: Callable[[Link], Any]) -> Callable[[Status], Any]:
    return lambda status: {(row["name"], row["link"]): read(row) for row in status["transport"]["links"]}


def _dropped(status: Status) -> dict[str, bool]:
    nodes = dropped(status)
    return {row["name"]: row["id"] in nodes for row in status["nodes"]}


def _symptoms(status: Status) -> dict[tuple[str, str], bool]:
    found = {row["node"]: row["symptom"] for row in status["ring"]["sick_nodes"]}
    symptoms = dict.fromkeys((*SYMPTOMS, *found.values()))
    return {(row["name"], each): found.get(row["id"]) == each for row in status["nodes"] for each in symptoms}


def _probations(status: Status) -> dict[str, float | None]:
    remaining = {row["node"]: row["probation_us"] for row in status["ring"]["sick_nodes"]}
    return {row["name"]: seconds(remaining.get(row["id"], 0)) for row in status["nodes"]}


def _clock_offsets(status: Status) -> dict[str, float | None]:
    others = [row for row in status["facts"] if row["fresh"] and not row["local"]]
    return {row["name"]: seconds(row["clock_offset_us"]) for row in others}


# fmt: off
NODE: tuple[Metric[Status], ...] = (
    Metric("vsync_node_info", "Always 1. The labels identify the cluster, the node and the daemon's version.",
           _info, ("cluster_name", "node_name", "version")),
    Metric("vsync_uptime_seconds", "Time since the daemon started.",
           lambda s: seconds(_own(s)["uptime_us"])),

    Metric("vsync_primary", "1 if the node is in a primary view, which means that it has quorum.",
           lambda s: bool(s["view"] and s["view"]["primary"])),
    Metric("vsync_votes", "Total votes in the node's current view.",
           lambda s: s["votes"]),
    Metric("vsync_expected_votes", "Total votes from which the quorum is calculated.",
           lambda s: s["expected_votes"]),
    Metric("vsync_member", "1 if the peer is in this node's view. Reported for each configured node.",
           lambda s: {row["name"]: row["member"] for row in s["nodes"]}, ("peer",)),
    Metric("vsync_dropped_out", "1 if the peer left the view without a graceful stop in the last five minutes.",
           _dropped, ("peer",)),
    Metric("vsync_sick", "1 if the peer is kept out of the primary view because of this symptom.",
           _symptoms, ("peer", "symptom")),
    Metric("vsync_probation_seconds", "Remaining time for which probation keeps the peer out of the ring, or 0.",
           _probations, ("peer",)),
    Metric("vsync_probations_total", "Number of times that this node has put another node on probation.",
           _counted("probations")),
    Metric("vsync_roll_calls_total", "Probes sent to find a host that delays the ring. A healthy ring sends none.",
           _counted("roll_calls_tx")),
    Metric("vsync_view_changes_total", "View changes on this node, counted each time it installs a new ring.",
           _counted("operational_entered")),

    Metric("vsync_ring_state", "1 for the current state of the ring protocol, 0 for the other states.",
           lambda s: one_of(RING_STATES, s["ring"]["state"]), ("state",)),
    Metric("vsync_token_rotation_seconds", "Smoothed time of one token rotation. An idle ring is slower.",
           lambda s: seconds(s["ring"]["mtt_rx_token_us"])),
    Metric("vsync_token_losses_total", "Number of times that the ring's token did not arrive within token_ms.",
           _counted(*(f"{state}_token_lost" for state in RING_STATES))),
    Metric("vsync_token_retransmits_total", "Number of times that the node has retransmitted the ring's token.",
           _counted("token_retransmit")),
    Metric("vsync_packet_retransmits_total", "Message packets that the node has retransmitted.",
           _counted("mcast_retx")),
    Metric("vsync_messages_sent_total", "Ordered messages that the node has sent.",
           _counted("messages_tx")),
    Metric("vsync_messages_delivered_total", "Ordered messages that the node has delivered.",
           _counted("delivered")),
    Metric("vsync_queued_messages", "Outgoing messages that are waiting for the ring's token.",
           lambda s: s["ring"]["queue"]),

    Metric("vsync_link_up", "1 if the link to the peer is up.",
           _each_link(lambda row: row["state"] != "down"), LINK),
    Metric("vsync_link_round_trip_seconds", "Round-trip time to the peer. Reported only while the link is up.",
           _each_link(lambda row: seconds(row["rtt_us"]) if row["state"] != "down" else None), LINK),
    Metric("vsync_link_loss_ratio", "Fraction of recent pings without a reply, from 0 to 1.",
           _each_link(lambda row: row["loss"] / 100), LINK),
    Metric("vsync_link_failures_total", "Number of times that the link went down.",
           _each_link(lambda row: row["downs"]), LINK),
    Metric("vsync_sent_bytes_total", "Bytes sent to other nodes.",
           lambda s: s["io"]["bytes_sent"]),
    Metric("vsync_received_bytes_total", "Bytes received from other nodes.",
           lambda s: s["io"]["bytes_received"]),
    Metric("vsync_authentication_failures_total", "Packets or connections that failed cluster key authentication.",
           lambda s: s["io"]["auth_failures"]),
    Metric("vsync_clock_offset_seconds", "The peer's wall-clock time minus this node's wall-clock time.",
           _clock_offsets, ("peer",)),

    Metric("vsync_pauses_total", "Number of times that the thread that runs the ring protocol has stalled.",
           lambda s: _own(s)["pauses"]["count"] if "facts" in s else _counted("process_pauses")(s)),
    Metric("vsync_last_pause_seconds", "Duration of the most recent stall of the ring protocol's thread.",
           lambda s: seconds(_own(s)["pauses"]["last_us"])),
    Metric("vsync_disk_state", "1 for the current condition of the state directory's disk, 0 for the others.",
           lambda s: one_of(DISK_STATES, _own(s)["disk"]["state"]), ("state",)),
    Metric("vsync_disk_free_bytes", "Free space in the state directory.",
           lambda s: _own(s)["disk"]["free_bytes"]),
    Metric("vsync_disk_writes_total", "Writes of the node's state to disk.",
           lambda s: s["io"]["persists"]),
    Metric("vsync_disk_slow_writes_total", "Writes of the node's state to disk that took longer than 0.2 s.",
           lambda s: _own(s)["disk"]["slow_writes"]),
    Metric("vsync_open_fds", "File descriptors that the daemon has open.",
           lambda s: _own(s)["descriptors"]["open"]),
    Metric("vsync_max_fds", "Maximum number of file descriptors that the daemon can open.",
           lambda s: _own(s)["descriptors"]["limit"]),
    Metric("vsync_sessions", "Open client sessions, including the exporter's own session.",
           lambda s: s["io"]["sessions"]),
    Metric("vsync_requests_total", "Requests received from all client sessions.",
           lambda s: s["io"]["requests"]),
)
# fmt: on
