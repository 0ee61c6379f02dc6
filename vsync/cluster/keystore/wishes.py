"""The file ``seeds`` in the state directory: how this host finds its cluster. ``vsync up`` writes it."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from vsync.cluster.keystore import sealed
from vsync.cluster.keystore.autopilot import MOST_EXPECTED, REMOVE_AFTER_MS, VOTERS, is_key
from vsync.errors import ConfigError, StateDirectoryError
from vsync.formats.state_files import old_seeds
from vsync.helpers.shapes import COUNT, either, fits
from vsync.transport.cluster_key import ClusterKey

FILE = "seeds"
MAX_SEEDS = 256  #: a host resolves and asks each of them in every round
_MAGIC = b"vsync-seeds-3\n"
_SHAPE = ([str], is_key, COUNT, COUNT, bool, str, [str], COUNT, either(is_key, None), bool)
#: A host or an IPv6 address in brackets, perhaps with a port. What JSON, YAML and quotes add does not match.
_SEED = re.compile(r"[\w:][\w.:%/-]*|\[(?:\w*:){2}[\w.:%-]*\](?::\w*)?")


def split_seeds(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the seeds in these texts. Each may list several, with commas or spaces. Raises ``ConfigError``."""
    seeds = [seed for text in texts for seed in text.replace(",", " ").split()]
    for seed in seeds:
        if not _SEED.fullmatch(seed):
            remedy = "write hosts like a,b:7410,[fd00::1], without quotes or the marks of a list"
            raise ConfigError(f"{seed!r} is not HOST[:PORT]; {remedy}")
    if len(distinct := tuple(dict.fromkeys(seeds))) > MAX_SEEDS:  # not in ``Wishes``: a stored list must open
        raise ConfigError(f"{len(distinct)} seeds are given, and the limit is {MAX_SEEDS}; list only the nodes")
    return distinct


@dataclass(frozen=True, slots=True)
class Wishes:
    """Its ``repr`` does not show the secret. Raises ``ConfigError``."""

    seeds: tuple[str, ...]  #: with ports; a host name may have many addresses
    secret: ClusterKey  #: derived from the join secret
    expect: int = 0  #: 0: this host founds no cluster
    remove_after_ms: int = 0  #: for a cluster that this host founds
    leave_on_stop: bool = False
    name: str = ""  #: empty: the host name
    addresses: tuple[str, ...] = ()  #: with ports; empty: the address from which the host reaches its seeds
    voters: int = 0  #: for a cluster that this host founds; 0: every joiner votes
    literal: ClusterKey | None = None  #: as in ``JoinSecret``; if it equals ``secret``, the host founds no cluster
    no_vote: bool = False  #: this host never votes

    def __post_init__(self) -> None:
        if not self.seeds:
            raise ConfigError("no seed is specified; give the addresses of the hosts, or a name that has them all")
        if type(self.expect) is not int or not 0 <= self.expect <= MOST_EXPECTED:
            raise ConfigError(f"expect must be a number of hosts from 1 to {MOST_EXPECTED}")
        if type(self.voters) is not int or self.voters not in (0, *VOTERS):
            raise ConfigError(f"voters must be a number of nodes from {VOTERS.start} to {VOTERS[-1]}")
        if self.remove_after_ms and self.remove_after_ms not in REMOVE_AFTER_MS:
            shortest = REMOVE_AFTER_MS.start // 1000
            raise ConfigError(f"the time after which a node is removed must be between {shortest} s and a year")

    @property
    def autopilot(self) -> dict[str, int]:
        """The settings of ``Autopilot`` that were specified."""
        values = {"expect": self.expect, "voters": self.voters, "remove_after_ms": self.remove_after_ms}
        return {key: value for key, value in values.items() if value}

    @classmethod
    def read(cls, state_dir: Path) -> Wishes | None:
        """Return ``None`` if the node does not use seeds. Raises ``StateDirectoryError``."""
        row = sealed.read_with(state_dir / FILE, _decode, "repeat vsync up")
        if row is None:
            return None
        try:
            values: list[Any] = [row[0], ClusterKey(row[1]), *row[2:8], row[8] and ClusterKey(row[8]), row[9]]
            return cls(*values)
        except ConfigError:
            raise StateDirectoryError(
                f"{state_dir / FILE} was written by a later release; repeat vsync up"
            ) from None

    def write(self, state_dir: Path) -> None:
        """Raises ``StateDirectoryError``."""
        rest = self.expect, self.remove_after_ms, self.leave_on_stop, self.name, self.addresses, self.voters
        literal = self.literal and self.literal._secret
        sealed.write(state_dir / FILE, _MAGIC, (self.seeds, self.secret._secret, *rest, literal, self.no_vote))


def _decode(data: bytes) -> Any:
    magic, missing = old_seeds(data) or (_MAGIC, ())
    row = *sealed.unseal(data, magic, (...,)), *missing
    if not fits(row, _SHAPE):
        raise ValueError("it has an unknown form")
    return row
