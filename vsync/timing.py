"""The timers of the ring. A configuration file sets them in ``[timing]``, in milliseconds."""

from __future__ import annotations

from dataclasses import dataclass, field

__all__ = ["Timing", "limits_ms"]


def limits_ms(key: str) -> tuple[int, int]:
    """Return the lowest and the highest value that people may give a timer such as ``lease_ms``."""
    return (0 if key in ("linger_ms", "keep_ms") else 1), 3_600_000


@dataclass(frozen=True, slots=True)
class Timing:
    """The timers of the ring, in microseconds. The relations between them are checked on construction.

    Raises ``ValueError``, which names the relation that is broken.
    """

    token: int = 1_000_000  #: without a token for this time the ring is lost
    token_retransmit: int = 238_000  #: resend the last token if the ring shows no progress
    hold: int = 180_000  #: how long the representative of an idle ring keeps the token
    join: int = 50_000  #: resend JOIN in Gather
    consensus: int = 400_000  #: a node that has not agreed after this time is left out
    merge: int = 200_000  #: probe configured nodes outside the ring
    lease: int = 2_000_000  #: locks are valid for this time after the last proof that all members heard this node
    linger: int = 4_000  #: how long the only member that has something to send keeps the token; 0: not at all
    #: A kept lock is valid for this time beyond its lease; 0: no lock is kept.
    #: It is not in ``repr``, as flight recordings have digests of that.
    keep: int = field(default=0, repr=False)

    def __post_init__(self) -> None:
        rules = [
            (self.hold < self.token_retransmit, "hold must be smaller than token_retransmit"),
            (self.token_retransmit * 2 < self.token, "token_retransmit must be below half of token"),
            (self.join * 2 <= self.consensus, "consensus must be at least twice join"),
            (0 <= self.linger * 4 <= self.hold, "linger must be at most a quarter of hold"),
            (self.hold * 4 <= self.lease, "hold must be at most a quarter of lease"),
            (self.token + self.consensus < self.lease, "lease must exceed token + consensus"),
            (min(self.token, self.hold, self.join, self.merge) > 0, "all timers must be positive"),
            (self.keep >= 0, "keep must not be negative"),
        ]
        for holds, text in rules:
            if not holds:
                raise ValueError(text)

    @property
    def least_lease(self) -> int:
        """The shortest lease that fits the other timers."""
        return max(self.hold * 4, self.token + self.consensus)
