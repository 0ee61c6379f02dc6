"""The findings whose cause is inferred from a symptom, and what else could explain that symptom.

A code that is not listed here reports what a node has observed directly.
"""

from __future__ import annotations

_PATH = "the check cannot tell where the packets are lost"
_SYMPTOM = "only the symptom is known, not what causes it"
_UNKNOWN = "the reason is not known"

#: By code.
UNCERTAINTY = {
    "absent_apart": _UNKNOWN,
    "absent_died": "another machine with that address, or a firewall that rejects connections, looks the same",
    "absent_from_group": "vsyncd may be stopped there, or use another cluster name",
    "absent_not_running": "a new address, another machine with this one, or a rejecting firewall looks the same",
    "absent_silent": "a host that is down looks the same as a network fault, a new address or a paused daemon",
    "absent_stalled": "a proxy in front of the port, or a different program on it, can look the same",
    "address_misleads": "the check cannot tell whether the address, a host name or a port forwarding is wrong",
    "address_taken": "a host that answers ARP requests for others (proxy ARP) looks the same",
    "bad_frame": "the sender may be a different program, such as a port scanner",
    "called_by_other_cluster": "the caller is not authenticated, and may be any host with a wrong address or key",
    "clock_differs": "the median of all clocks is assumed to be right",
    "daemon_no_answer": _UNKNOWN,
    "daemon_not_running": "the node's files were not examined, so the reason is not known",
    "daemon_refused": _UNKNOWN,
    "direct_path_closed": "a firewall is a guess: loss, delay, or another process on that port looks the same",
    "disk_lost": "a disk that is not mounted looks the same as one that was wiped",
    "join_port_closed": "a firewall is a guess: the port may not be published, or be open at another address",
    "join_port_no_tls": "a different program or a proxy on that port looks the same",
    "kept_out": _SYMPTOM,
    "link_down": _PATH,
    "no_view": _UNKNOWN,
    "not_joined": "the members may be down, behind a firewall, or unable to reach this node's address",
    "on_probation": _SYMPTOM,
    "other_address": "a node that has moved looks the same as a copy of its disk",
    "packet_loss": f"{_PATH}; an overloaded host also loses packets",
    "path_broken": _PATH,
    "path_one_way": _PATH,
    "paused": _SYMPTOM,
    "replica_lags": _SYMPTOM,
    "replica_silent": _SYMPTOM,
    "restart_pending": "this command may belong to a different installation than the daemon",
    "ring_port_closed": "a firewall is a guess: packet loss, a wrong MTU or a changed address can look the same",
    "ring_unstable": _SYMPTOM,
    "route_diverted": "that route may be intended, and the node may be absent for another reason",
    "setup_unfinished": "a deleted file looks the same as an interrupted join",
    "small_packets_only": "the MTU is a guess: a firewall that drops fragments looks the same",
    "socket_missing": "the check cannot tell which of these is the case",
}
