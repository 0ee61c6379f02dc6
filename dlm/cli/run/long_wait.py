"""Says once what ``dlm run`` waits for, if that takes more than a second."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from dlm import records
from dlm.cli.node_names import node_names
from dlm.cli.run.job import say
from dlm.client.client import Client
from dlm.session import replies
from dlm.session.deadline import GRACE_S
from dlm.types.locks import Mode
from dlm.types.names import name_text
from vsync.ipc.reply import wait_until

__all__ = ["explaining"]

QUIET_S = 1.0


@contextmanager
def explaining(locks: Client, name: bytes) -> Iterator[None]:
    """The block waits for the lock ``name``."""
    over = threading.Event()

    def explain() -> None:
        while not over.wait(QUIET_S):
            if (reason := _reason(locks, name)) and not over.is_set():
                say(f"waiting for {name_text(name)!r}: {reason}")
                return

    threading.Thread(target=explain, name="long wait", daemon=True).start()
    try:
        yield
    finally:
        over.set()


def _reason(locks: Client, name: bytes) -> str:
    """Return what is in the way, if that is known. ``locks.why`` would itself wait for daemon and lockspace."""
    session = locks.connection.session
    if session is None or session.closed:
        return str(locks.connection._failure or replies.SILENT)
    of_node, of_name = session.probe(), session.request("why", {"space": locks.space_name, "name": name})
    wait_until(lambda: of_node.settled and of_name.settled, GRACE_S, of_node, of_name)
    if not of_node.settled:
        return replies.SILENT
    why = records.Why.from_answer(of_name.result) if of_name.result else None
    for each in why.withheld if why else map(records.Withheld.from_row, of_node.result or ()):
        if each.reason != "stable":
            return f"{each.text}; {each.remedy}"
    return _holders(why, node_names(session.channel)) if why and why.waits else ""


def _holders(why: records.Why, nodes: Mapping[int, str]) -> str:
    held = [f"{one.who_with(nodes)} holds {one.mode.name}" for one in why.held if one.mode not in (None, Mode.NL)]
    if not held:
        return ""
    more = f", and {len(held) - 1} more" if len(held) > 1 else ""
    return f"{held[0]}{more}; dlm show --why shows the queue"
