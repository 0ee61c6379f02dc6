"""Counts the unpickled copies of a client that use one connection, so that only the last one closes it."""

from __future__ import annotations


class Share:
    """One copy's part in the count. A dropped copy still counts, because its handles may be in use."""

    def __init__(self, copies: list[None]) -> None:
        self._copies = copies  #: an atomic count
        self._own: list[None] = []  #: empty while this copy is closed

    def another(self) -> Share:
        """Return the share of a new copy."""
        share = Share(self._copies)
        share.take()
        return share

    def take(self) -> None:
        """Count this copy, unless it counts already."""
        if not self._own:
            self._own.append(None)
            self._copies.append(None)

    def give_up(self) -> bool:
        """Stop counting this copy. Return True if others still need the connection."""
        try:
            self._own.pop()
            self._copies.pop()
        except IndexError:  # it was closed before
            pass
        return bool(self._copies)
