"""Members and a host for tests of a lease by itself."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from vsync.types.views import Member, RingId

OLD, NEW = RingId(10, 1), RingId(13, 1)
A, B, C = (Member(node, 1) for node in (1, 2, 3))


def host(basis: int | None, token: int) -> Any:
    return SimpleNamespace(lease_basis=basis, last_token=token, store_lease=lambda lease: None)
