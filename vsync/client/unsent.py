"""Passes the buffered messages of groups that are still open to the node when the program exits normally.

An exit handler cannot change the exit code, so a failure is logged as an error.
"""

from __future__ import annotations

import atexit
import logging
from weakref import WeakKeyDictionary

from vsync.client.membership import Membership
from vsync.client.send_buffer import SendBuffer
from vsync.client.session_groups import FINISH_S
from vsync.errors import VsyncError
from vsync.flows.deadline import Deadline
from vsync.helpers.at_exit import call_at_exit_of_child

_groups: WeakKeyDictionary[Membership, None] = WeakKeyDictionary()


def send_at_exit(group: Membership) -> None:
    """Remember a group for threads. This does not keep it alive."""
    _groups[group] = None
    call_at_exit_of_child(_at_exit)


def finish_or_log(buffer: SendBuffer, timeout: float | None) -> None:
    """Wait until the node has accepted all messages, or report that some may be lost."""
    try:
        buffer.finish(timeout)
    except VsyncError as error:
        logging.getLogger("vsync").error("messages to a group may be lost: %s", error)


@atexit.register
def _at_exit() -> None:
    deadline = Deadline(FINISH_S)
    for reference in _groups.keyrefs():  # a copy, because other threads may add one
        if (group := reference()) is not None and not group._confirms:
            finish_or_log(group._send_buffer, deadline.rest())
