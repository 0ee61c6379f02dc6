"""Says what ``dlm run`` waits for, if that takes more than a second.

It reports the first trouble with the daemon or the cluster, and the first holder. A standby often starts before its
nodes, and their absence must not remain its only explanation.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from dlm.cli.node_names import node_names
from dlm.cli.run.job import say
from dlm.client.client import Client
from dlm.client.session import refusals
from dlm.client.session.deadline import GRACE_S
from dlm.types.names import name_text
from dlm.types.why import Why, Withheld, holders_text
from vsync.ipc.reply import wait_until

QUIET_S = 1.0
AGAIN_S = 5.0  #: between questions after a trouble was reported, because an outage can have many waiters


@contextmanager
def explaining(locks: Client, name: bytes) -> Iterator[None]:
    """The block waits for the lock ``name``."""
    over, has_complained = threading.Event(), False

    def tell(reason: str) -> None:
        if not over.is_set():
            say(f"waiting for {name_text(name)!r}: {reason}")

    def complain(trouble: str) -> None:
        nonlocal has_complained
        if not has_complained:
            has_complained = True
            tell(trouble)

    def explain() -> None:
        while not over.wait(AGAIN_S if has_complained else QUIET_S):
            if holders := _ask(locks, name, complain):
                tell(holders)
                return

    threading.Thread(target=explain, name="long wait", daemon=True).start()
    try:
        yield
    finally:
        over.set()


def _ask(locks: Client, name: bytes, complain: Callable[[str], None]) -> str:
    """Return the holders, if they are in the way. ``locks.why`` would silently wait for daemon and lockspace."""
    session = locks.connection.session
    if session is None or session.closed:
        if failure := locks.connection._failure:  # otherwise the first attempt to connect is still in progress
            complain(str(failure))
        return ""
    of_node, of_name = session.probe(), session.request("why", {"space": locks.space_name, "name": name})
    answered = partial(wait_until, lambda: of_node.settled and of_name.settled)
    answered(GRACE_S, of_node, of_name)
    why = Why.from_answer(of_name.result) if of_name.result else None
    withheld = why.withheld if why else map(Withheld.from_row, of_node.result or ())
    troubles = [f"{each.text}; {each.remedy}" for each in withheld if each.reason != "stable"]
    if troubles or not of_node.settled:
        complain(troubles[0] if troubles else refusals.SILENT)
        answered(None, of_node, of_name)  # further questions would pile up
        return ""
    holders = holders_text(why, node_names(session.channel)) if why and why.waits else ""
    return holders and f"{holders}; dlm show --why shows the queue"
