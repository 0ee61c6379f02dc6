"""What the lock service writes into the commit token. The members decide from it whose table continues."""

from __future__ import annotations

from collections.abc import Sequence

from dlm.node.node import LockNode
from dlm.table.copies.forecast import Forecast
from dlm.table.copies.lease import ASIDE, report
from dlm.table.copies.saved_table import GOODBYE_ASIDE, SAVED_ASIDE, GoodbyeReport
from dlm.table.copies.surviving_state import NOTHING, StateSummary, summary_if_installed
from dlm.table.messages import TAG
from vsync.types.views import NO_RING, View

#: In the commit token, and always empty. Release 0.6.0 applies older rules of the table if a member omits it.
RULES_ASIDE = 0x800 | TAG


def state_summary(node: LockNode, forecast: Forecast, attempts: Sequence[View]) -> bytes:
    """Describe the table after all delivered messages, as if the pending views had been installed."""
    replica = node.replica
    summary = StateSummary(
        ring=forecast.ring if forecast.complete else NO_RING,
        applied=forecast.applied,
        complete=forecast.complete,
        admitted=forecast.admitted,
        waiting=replica.now < replica.lease.grace_until,
        members=forecast.present(),
        replayable_from=forecast.replayable_from if forecast.complete else NOTHING,
        options=node.default_answer.options,
        split=not node.host.config.quorum.excludes,
        nodes=tuple(peer.node for peer in node.host.config.peers),
        agents=tuple(sorted(node.agents)),
    )
    for view in attempts:
        summary = summary_if_installed(summary, view, replica.me)
    return summary.encode()


def asides(node: LockNode, attempts: Sequence[View]) -> dict[int, bytes]:
    """Return the extension fields by key. An empty one announces a feature."""
    remote = report(node.replica.lease, node.replica.now) if "remote" in node.config.sections else {}
    lease = node.replica.lease.report(attempts, node.replica.now).encode()
    keep = node.replica.keep.report(attempts, node.replica.now)
    saved = node.saving.table.summary.encode() if node.saving.table is not None else b""
    features = {RULES_ASIDE: b""}
    features[GOODBYE_ASIDE] = GoodbyeReport(node.saving.goodbye, node.goodbye_wait.report(attempts)).encode()
    provisional = node.replica.provisional.report(attempts, node.replica.now)
    return {ASIDE: lease, **features, SAVED_ASIDE: saved, **remote, **keep, **provisional, **node.store.aside()}
