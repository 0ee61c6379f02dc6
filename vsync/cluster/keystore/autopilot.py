"""The part of the key store that lets a cluster admit and remove nodes without an operator."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from vsync.helpers.shapes import COUNT, PAIR, either
from vsync.transport.cluster_key import KEY_BYTES, ClusterKey

MOST_EXPECTED = 32
#: The shortest time is longer than a graceful restart takes, and the longest is a year.
REMOVE_AFTER_MS = range(5_000, 366 * 86_400_000 + 1)
VOTERS = range(3, MOST_EXPECTED + 1)  #: fewer voters would survive no failure


def is_key(value: object) -> bool:
    """True for the bytes of a ``ClusterKey``."""
    return type(value) is bytes and len(value) == KEY_BYTES


class Identity(NamedTuple):
    """A node on one particular disk. The machine that replaces it has the same id, and a later ``added``."""

    node: int
    added: int  #: ``NodeList.added_in``


class Stopping(NamedTuple):
    """A process that has announced its stop. The announcement does not apply to the node's next process."""

    who: Identity
    incarnation: int
    resigned: bool = False  #: it has given up its vote, and is to be removed as soon as it is absent


@dataclass(frozen=True, slots=True)
class Autopilot:
    """Its ``repr`` does not show the secret."""

    secret: ClusterKey | None  #: derived from the join secret; ``None`` after that was revoked
    expect: int  #: the fewest founders; see also ``least_voters``
    remove_after_ms: int = 0  #: how long a node may be absent; 0: for ever
    revoked: tuple[str, ...] = ()  #: the fingerprints of former secrets
    retired: tuple[Identity, ...] = ()  #: removed without an operator, so their hosts may join again
    stopping: tuple[Stopping, ...] = ()
    voters: int = 0  #: further members stand by without a vote; 0: every joiner votes
    manual: tuple[int, ...] = ()  #: with ``voters``: the nodes whose votes an operator has set

    SHAPE = (either(is_key, None), COUNT, COUNT, [str], [PAIR], [(PAIR, COUNT, bool)])
    SHAPE_WITH_VOTERS = (*SHAPE, VOTERS, [COUNT])

    @property
    def least_voters(self) -> int:
        """No automatic change leaves fewer."""
        return min(self.expect, self.voters or self.expect)

    @property
    def row(self) -> tuple[Any, ...]:
        """The form in which it is stored. It contains the secret."""
        secret = self.secret and self.secret._secret
        more = (self.voters, self.manual) if self.voters else ()
        return secret, self.expect, self.remove_after_ms, self.revoked, self.retired, self.stopping, *more

    @classmethod
    def of(cls, row: Any) -> Autopilot:
        """Reverse ``row``, for a value that has one of the two shapes."""
        secret, expect, remove_after_ms, revoked, retired, stopping, *more = row
        return cls(
            secret and ClusterKey(secret),
            expect,
            remove_after_ms,
            revoked,
            tuple(Identity(*each) for each in retired),
            tuple(Stopping(Identity(*who), *rest) for who, *rest in stopping),
            *more,
        )
