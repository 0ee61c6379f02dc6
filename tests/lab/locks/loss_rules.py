"""The rules for locks that are lost.

LOSS    If a client believes that it holds a lock, the table has this lock, with the same mode and fence; or the
        client was notified of the loss. An expired lease is no loss.
FREEZE  A node that was cut off keeps its locks in the next primary view, unless a member of that view knows, or may
        know, of another primary view in between.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from dlm.protocol.modes import NAMES
from dlm.table.copies.surviving_state import summaries_of
from dlm.table.grants.lock import State
from dlm.table.messages import key_of
from dlm.table.names.directory import Placement
from tests.lab.locks.linear import fence_text
from tests.lab.locks.rules import contents_of
from tests.lab.locks.simulated_clients import Client, Handle, split_name
from vsync.quorum.policy import MemberFlags
from vsync.testing.evs_views import Violation
from vsync.types.views import NO_RING, RingId, View

if TYPE_CHECKING:
    from dlm.node.service import DlmService


def check_losses(node: int, service: DlmService, clients: Iterable[Client]) -> None:
    """LOSS: check that the table has every lock in which the clients of this node believe. The node is in a primary
    view. Raises ``Violation``.
    """
    if service.stop.is_leaving:
        return
    for client in clients:
        if client.node.id != node or not client.connected or client.inbox:
            continue
        for handle in client.handles.values():
            if handle.generation < service.replica.lease.generation and service.jobs.unfinished:
                continue  # its page tells it, and the push is still to come
            if handle.held and handle.operation is None and not handle.canceling:
                _check_loss(node, service, handle)


def _check_loss(node: int, service: DlmService, handle: Handle) -> None:
    key = key_of(*split_name(handle.name))
    entry = service.table.names.get(key)
    if entry is not None and entry.placement is Placement.HANDOVER:
        return  # in a handover the contents are in no table
    resource = contents_of(service.table, key)
    lock = resource.locks.get((node, handle.client.session, handle.h)) if resource is not None else None
    if lock is None or lock.state is State.WAITING:
        raise Violation("LOSS", f"{handle} believes in {_held(handle)}, which is gone, and was not told so")
    if lock.mode != handle.granted or lock.fence != handle.fence:
        there = f"{NAMES[lock.mode]} with fence {fence_text(lock.fence)}"
        raise Violation("LOSS", f"{handle} believes in {_held(handle)}, and the table has {there}")


def watch_freezes(node: int, locker: DlmService) -> None:
    """FREEZE: check every primary view that this lock manager enters."""
    inner = locker.view
    primary = NO_RING  # the last primary view in which it had a complete table
    frozen = False

    def view(view: View, now: int) -> None:
        nonlocal primary, frozen
        if view.transitional:
            inner(view, now)
            return
        if locker.replica.complete and not frozen and summaries_of(view)[node][1].complete:
            primary = locker.table.ring  # else its table was incomplete when the view was decided
        if locker.replica.provisional.state is not None:
            primary = NO_RING  # it has granted nothing, as CHAIN-K8 checks
        life = locker.replica.outbox.ring
        inner(view, now)
        # A node that is leaving has released its locks with its goodbye.
        has_lost_locks = locker.replica.outbox.ring != life and not locker.stop.is_leaving
        if view.primary and primary != NO_RING and has_lost_locks:
            _check_new_membership(node, primary, view)
        frozen = not view.primary
        primary = NO_RING if view.primary else primary

    locker.view = view  # type: ignore[method-assign]


def _check_new_membership(node: int, last: RingId, view: View) -> None:
    """The node has not kept its locks since ``last``, its previous primary view. Raises ``Violation``."""
    entries = view.entries.values()
    cluster = view.entries[node].cluster_id
    strangers = any(entry.last_primary == NO_RING or entry.cluster_id != cluster for entry in entries)
    unknown = strangers or any(entry.flags & MemberFlags.OVERRIDE for entry in entries)  # what came in between
    if max(entry.last_primary for entry in entries) <= last and (view.quorum.chained or not unknown):
        text = f"begins a new life in {view.id}, although no primary view has intervened since {last}"
        raise Violation("FREEZE", f"node {node} {text}")


def _held(handle: Handle) -> str:
    return f"{NAMES[handle.granted]} on {handle.name!r} with fence {fence_text(handle.fence)}"
