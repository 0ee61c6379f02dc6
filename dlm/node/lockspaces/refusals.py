"""The codes and messages with which a node refuses requests about lockspaces."""

from __future__ import annotations

from dlm.node.locks.operations import NO_TABLE
from dlm.protocol import arguments
from dlm.table.copies.table_copy import Replica

_WORDS = {
    "no_space": "there is no lockspace {!r}: create it with dlm.Client(space=...) or `dlm space create`",
    "space_exists": "lockspace {!r} already exists",
    "space_busy": "there are locks, job records, counters or tooz groups in lockspace {!r}",
    "space_waits": "lockspace {!r} is waiting for STONITH or recovery of a failed node: see `vsync status`",
    "space_kept": "lockspace {!r} has kept locks, which rule out STONITH and recovery: stop their programs first",
    "closing": "lockspace {!r} is being released: no new locks",
    "too_many": "cannot create lockspace {!r}: there are too many lockspaces",
    "permission": "no permission for lockspace {!r}",
    "lost": "this node dropped out of the cluster, so the result of the request for lockspace {!r} is unknown",
    "no_quorum": "this node is not in a primary view, so it cannot handle the request for lockspace {!r}",
    "no_table": f"cannot use lockspace {{!r}}: {NO_TABLE}",
    "not_open": "lockspace {!r} is not open in this session: open it with dlm.Client(space=...) or space_open",
}
_RULES = {"no_space": "E11", "closing": "E11", "not_open": "E11"}
#: What clients get instead.
_CODES = {"not_open": "no_space", "space_waits": "space_busy", "space_kept": "space_busy", "no_table": "no_quorum"}


def refusal(code: str, name: str) -> arguments.BadArgument:
    """The exception that becomes the refusal of a request about this lockspace."""
    rule = _RULES.get(code, "")
    return arguments.BadArgument(_WORDS[code].format(name), rule, _CODES.get(code, code))


def refuse(replica: Replica, session: int, rid: int, code: str, name: str) -> None:
    """Send the refusal of a request about this lockspace."""
    refused = refusal("no_table" if code == "no_quorum" and replica.store.waits_for_copies else code, name)
    more = {"rule": refused.rule} if refused.rule else {}
    replica.host.refuse(session, rid, refused.code, str(refused), space=name, **more)
