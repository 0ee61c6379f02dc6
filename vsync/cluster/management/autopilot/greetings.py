"""What a host says about itself to a caller that knows the join secret: the reply to ``hello``."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple

from vsync.cluster.keystore.autopilot import MOST_EXPECTED, Identity
from vsync.cluster.keystore.folder import StoredNode
from vsync.helpers.shapes import COUNT, PAIR, either, fits
from vsync.types.node_list import NodeList


class Founder(NamedTuple):
    """A host that has never been a node."""

    host: bytes  #: random; it tells two hosts from one host that has two addresses
    name: str
    addresses: tuple[str, ...]
    expect: int  #: it founds no cluster of fewer hosts; 0: it founds none


@dataclass(frozen=True, slots=True)
class Founding:
    """A proposal for a new cluster. The n-th host becomes node n, and the first one is the *proposer*."""

    hosts: tuple[bytes, ...]  #: ascending
    first: StoredNode  #: the files of the proposer

    SHAPE = ([bytes], bytes)

    @property
    def cluster(self) -> bytes:
        """The id of the cluster. Each proposal has its own."""
        return self.first.store.cluster

    @property
    def row(self) -> tuple[Any, ...]:
        """The form in which it is stored and sent. It contains the keys."""
        return self.hosts, self.first.encode()

    @classmethod
    def of(cls, row: Any) -> Founding:
        """Reverse ``row``, for a value that has ``SHAPE``. Raises ``ValueError``."""
        founding = cls(row[0], StoredNode.decode(row[1]))
        if founding.first.node_list.nodes != tuple(range(1, len(founding.hosts) + 1)):
            raise ValueError("its hosts do not match its nodes")
        return founding

    def node_of(self, host: bytes) -> StoredNode:
        """Return the files of one of the hosts."""
        return self.first._replace(node=self.hosts.index(host) + 1)


class Verdict(Enum):
    """What a view knows about the node that the caller has on its disk."""

    NO_QUORUM = "no_quorum"  #: nothing, because the view is not primary
    LISTED = "listed"
    MAY_ENTER = "may_enter"  #: the caller has no node, or autopilot has retired that node
    REMOVED = "removed"  #: by an operator, or because a copy of it has moved


@dataclass(frozen=True, slots=True)
class Newcomer:
    """The host has no cluster, and has never had one."""

    terms: str  #: the cluster's name and transport, which must be the same on all hosts
    founder: Founder
    #: The hosts that its seeds have named, with itself, if it would found a cluster with them. Otherwise empty.
    sees: tuple[bytes, ...]
    founding: Founding | None  #: to which it is committed
    aliases: tuple[str, ...] = ()  #: addresses among its seeds that its host has too, in the other IP version
    voters: int = 0  #: what it was told for ``Autopilot.voters``
    no_vote: bool = False


@dataclass(frozen=True, slots=True)
class Former:
    """The host has been a node, but does not run as one now. So there may be a cluster."""


@dataclass(frozen=True, slots=True)
class Running:
    """The host runs a node."""

    terms: str
    cluster: bytes
    who: Identity
    verdict: Verdict
    node_list: NodeList | None = None  #: on which the verdict rests; ``None`` without a quorum


Greeting = Newcomer | Former | Running

_NEWCOMER = (str, (bytes, str, [str], COUNT), [bytes], either(Founding.SHAPE, None))
_OPTIONS = {"aliases": [str], "voters": range(MOST_EXPECTED + 1), "no_vote": bool}
_RUNNING = (str, bytes, PAIR, str)


def encode(greeting: Greeting) -> dict[str, Any]:
    """Return the reply. A reader ignores further keys, but rejects longer rows."""
    if isinstance(greeting, Newcomer):
        founding = greeting.founding and greeting.founding.row
        row = greeting.terms, greeting.founder, greeting.sees, founding
        return {
            "newcomer": row,
            "aliases": greeting.aliases,
            "voters": greeting.voters,
            "no_vote": greeting.no_vote,
        }
    if isinstance(greeting, Running):
        packed = greeting.node_list and greeting.node_list.packed
        return {"running": (greeting.terms, greeting.cluster, greeting.who, greeting.verdict.value), "list": packed}
    return {"former": True}


def decode(reply: dict[str, Any]) -> Greeting:
    """Reverse ``encode``. Raises ``ValueError``."""
    if fits(reply, {"newcomer": _NEWCOMER, **_OPTIONS}):
        terms, founder, sees, founding = reply["newcomer"]
        if not founder[2]:
            raise ValueError("the host has no address")
        options = (reply[key] for key in _OPTIONS)
        return Newcomer(terms, Founder(*founder), sees, founding and Founding.of(founding), *options)
    if fits(reply, {"running": _RUNNING, "list": either(bytes, None)}):
        terms, cluster, who, verdict = reply["running"]
        node_list = None if reply["list"] is None else NodeList.unpack(reply["list"])
        return Running(terms, cluster, Identity(*who), Verdict(verdict), node_list)
    if fits(reply, {"former": bool}):
        return Former()
    raise ValueError("the greeting has an unknown form")


def terms_of(cluster: str, transport: str, mtu: int) -> str:
    """Return what two hosts must have in common to be in one cluster, in words."""
    return f"the cluster name {cluster} and transport {transport}{f' with mtu {mtu}' if mtu else ''}"
