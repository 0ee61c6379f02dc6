"""The arguments ``identity`` and ``label`` of a request for a lock (``dlm.protocol.labels``)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dlm.node.locks.handles import LOCKS_PER_NAME, Request
from dlm.node.node import LockNode
from dlm.node.observing.rows import shared
from dlm.protocol import arguments, labels
from dlm.protocol.arguments import BadArgument
from dlm.protocol.labels import LEADER_HEAD
from dlm.protocol.modes import EX, NOQUEUE, PUBLIC, VALBLK
from dlm.table.lockspaces import Space
from dlm.types.recipe_names import ELECTION, SUFFIXES
from vsync.types.views import MAX_MESSAGE
from vsync.wire.versions import PUBLISHES_HOLDERS, older_members

_LOCK_BYTES = 130  #: of an encoded lock, without its signature and its value


def prepare(service: LockNode, space: Space, key: bytes, request: Request, args: Mapping[str, Any]) -> str | None:
    """Check such a request, and complete it. Return the ``label`` of its handle. Raises ``BadArgument``."""
    label, identity = arguments.label(args), args.get("identity")
    if label is None and identity is None:
        return None
    if request.flags & ~(VALBLK | NOQUEUE) or request.one_of or not (label is None or identity is None):
        raise BadArgument("only a plain request can have an identity or a label, and not both")
    if identity is not None:
        request.value = _checked_identity(space, key, request, identity)
    elif not request.gate:
        _admit_registration(service, key)
    if not request.gate:  # the name of a permit is shared anyway
        request.flags |= PUBLIC | VALBLK
    return label or ""


def _checked_identity(space: Space, key: bytes, request: Request, identity: object) -> bytes:
    if request.mode != EX or not key.endswith(SUFFIXES[ELECTION]) or not isinstance(identity, str):
        raise BadArgument("an identity is text, and belongs to a request for EX on a name that ends with /leader")
    needed = LEADER_HEAD.size + len(identity.encode())
    if needed > min(space.value_limit, arguments.VALUE_LIMIT):
        limit = min(space.value_limit, arguments.VALUE_LIMIT)
        raise BadArgument(f"this identity needs a value block of {needed} bytes, and the limit is {limit}", "E7")
    return identity.encode()


def _admit_registration(service: LockNode, key: bytes) -> None:
    """Requests that are in flight together can exceed the limit, which no rule of the table relies on."""
    view = service.last_view
    if view is not None and (older := older_members(view, PUBLISHES_HOLDERS)):
        names = ", ".join(map(service.host.config.name, older))
        text = f"registries and shards need release 0.8 on all nodes: upgrade {names}"
        raise BadArgument(text, code="not_supported")
    resource = shared(service.table, key)
    if resource is None or len(resource.locks) < labels.MAX_REGISTRATIONS:
        return
    if not service.reads.expire_overdue((key,)):  # no registration conflicts with these, so nothing else would
        raise BadArgument(f"a registry has room for {labels.MAX_REGISTRATIONS} registrations", code="too_many")


def weight(request: Request, program: str, label: str) -> int:
    """Return for how many of the ``LOCKS_PER_NAME`` a lock counts.

    Beside a node of 0.7.0 its name can become private, and then all its locks must fit into one message.
    """
    size = _LOCK_BYTES + len(labels.signed(program, label).encode()) + len(request.value or b"")
    return 1 + size * LOCKS_PER_NAME // MAX_MESSAGE
