"""A problem that a daemon reports: a stable code for programs, and the cause in words.

The log and ``vsync status`` add a short hint, which depends on the code and on the kind of cluster. ``vsync check``
gives the exact steps (``vsync.monitoring.health.remedies``).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NotRequired, TypedDict

_JOIN_AGAIN = (
    "unless autopilot lets it join again, run vsync leave on its host; it can then join with a new invitation"
)

#: By code: the hint in a cluster with hand-written files.
HINTS = {
    "removed": "stop it, or bring it back with vsync nodes add at a member",
    "replaced": "stop it, and clear its state directory",
    "unlisted": "run vsync nodes add at a member, or stop it",
    "not_in_files": "list it under [[nodes]] everywhere, or stop it",
    "id_twice": "stop the wrong one, or correct id or address",
    "other_name": "compare [cluster] name on both sides",
    "other_lineage": "clear the state directory of the one whose locks are not wanted",
    "other_release": "run releases that fit together",
    "other_services": "install the same ones everywhere",
    "other_transport": "set the same [cluster] transport on all nodes",
    "other_key": "every node needs the same key file: compare the fingerprints (vsync keygen --show FILE)",
    "no_key_here": "set [cluster] key here, too",
    "no_key_there": "set [cluster] key there, too",
    "files_differ": "make them identical",
    "nodes_differ": "paste the output of vsync nodes export into the file",
    "corosync_veto": "run corosync-quorumtool there",
    "not_joined": "this is normal while nodes start; if it persists, open the ports of each node between all hosts",
}
#: The hints that differ in a managed cluster, which has neither key files nor ``[[nodes]]``.
_MANAGED_HINTS = {
    "removed": _JOIN_AGAIN,
    "replaced": _JOIN_AGAIN,
    "unlisted": _JOIN_AGAIN,
    "not_in_files": _JOIN_AGAIN,
    "id_twice": "run vsync leave --force on the wrong host",
    "other_lineage": "run vsync leave --force on the hosts whose locks are not wanted",
    "other_key": "run vsync check on both hosts",
    "no_key_there": "stop it",
}


class ProblemRow(TypedDict):
    """A problem in the status."""

    code: str
    cause: str
    hint: str
    address: NotRequired[str]  #: of the machine that it is about


@dataclass(frozen=True, slots=True)
class Problem:
    """``hint`` is only for advice that depends on more than the code and the kind of cluster."""

    code: str
    cause: str
    hint: str = ""
    address: str = ""

    @classmethod
    def of(cls, error: Exception, code: str = "bad_frame") -> Problem:
        """Return the problem that ``error`` was raised with, or else one with this code and the error's text."""
        reason = error.args[0] if error.args else None
        return reason if isinstance(reason, cls) else cls(code, str(error))

    def text(self, managed: bool) -> str:
        """Return cause and hint in one line."""
        separator = "; " if ": " in self.cause else ": "
        return separator.join(filter(None, (self.cause, self._hint(managed))))

    def row(self, managed: bool) -> ProblemRow:
        """Return it for the status."""
        row: ProblemRow = {"code": self.code, "cause": self.cause, "hint": self._hint(managed)}
        return {**row, "address": self.address} if self.address else row

    def __str__(self) -> str:
        return self.text(managed=False)

    def _hint(self, managed: bool) -> str:
        hints = HINTS | _MANAGED_HINTS if managed else HINTS
        return self.hint or hints.get(self.code, "")
