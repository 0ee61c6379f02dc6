"""The part of the service interface by which tools show and drain locks, and recover facts. No daemon imports it.

The module that the lock service's entry point names has a function ``monitoring_part``, which returns an
``Extension``. Loading that takes as long as ``import dlm``, so a command does it only when it needs to.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol

from vsync.errors import VsyncError

if TYPE_CHECKING:
    from importlib.resources.abc import Traversable

    from vsync.client.client import Client
    from vsync.ipc.channel import Channel
    from vsync.monitoring.health.finding import Finding, Site
    from vsync.monitoring.metrics.metric import Metric
    from vsync.types.status.node import Status

Row = dict[str, Any]  #: for the page's script
Scrape = Callable[["Status"], Iterable[tuple[Sequence["Metric[Any]"], Any]]]  #: yields metrics, and what they read


class Question(Hashable, Protocol):
    """A search, or the view of one lock. Viewers with equal questions share the answer."""

    def subject(self) -> Row:
        """Return the fields that the answer has even if the daemon gives none."""


class PageReader(Protocol):
    """Asks one session. Its methods raise what ``Channel.call`` raises."""

    def overview(self) -> Row:
        """Return the ``locks`` of a snapshot."""

    def answer(self, question: Any) -> Row:
        """Answer what ``Extension.question`` has returned."""


FactKind = Literal["lockspace", "counter", "job", "group", "invalid"]


class FactItem(NamedTuple):
    """One row of the lock service's store. All fields but ``key`` suit JSON. The texts are not escaped."""

    key: bytes
    kind: FactKind  #: ``group`` is a tooz group. An ``invalid`` row cannot be installed, and ``value`` says why.
    space: str
    name: str  #: as programs give it; for a lockspace the same as ``space``
    owner: int | None  #: a user id; a tooz group has none
    value: str  #: in words


class FactRefusal(NamedTuple):
    """Why one row was not installed."""

    code: str  #: ``invalid``, or one of the verb's codes in docs/ipc.md
    text: str  #: the cause and the remedy, to follow the name of the item


class StoredFacts(Protocol):
    """The rows of the lock service's store, for a recovery. Rows that mean the same have the same bytes.

    The functions that make a key or a row raise ``ValueError`` for an invalid argument.
    """

    STORE: str  #: the name of the store

    def describe(self, rows: Mapping[bytes, bytes]) -> Iterator[FactItem]:
        """Yield the items in the order of their keys. The rows that record a loss are not items."""

    def key_for(self, kind: FactKind, name: str, space: str = "default") -> bytes:
        """Return the key of a counter, a job record or a lockspace, whether or not it exists."""

    def counter_row(self, key: bytes, value: int, existing: bytes | None, owner: int) -> bytes:
        """Return the row of a counter with this value. ``owner`` counts only without an ``existing`` row."""

    def with_owner(self, key: bytes, row: bytes, owner: int) -> bytes:
        """Return the same row with another owner."""

    def doubt(self, rows: Mapping[bytes, bytes]) -> str:
        """Return a sentence that says why these rows may be outdated, or an empty text if they are not in doubt."""

    def lineage(self, rows: Mapping[bytes, bytes]) -> int:
        """Return the number of the ring in which these rows have had their last loss, or 0."""

    def install(
        self,
        client: Client,
        rows: Mapping[bytes, bytes | None],
        timeout: float,
        on_progress: Callable[[int], object] | None = None,
        before: Mapping[bytes, bytes] | None = None,
    ) -> dict[bytes, FactRefusal]:
        """Write these rows, and return those that were refused. A quorum has then stored all others.

        ``None`` removes a row, except that of a lockspace. The row that records a doubt is skipped, so the doubt
        neither begins nor ends. ``timeout`` limits each wait, not the whole call: for a view, for the disks, and
        for names that are locked. ``on_progress`` gets the number of rows that are installed so far. With
        ``before``, the rows that the caller has read, a row is refused if the one in the table has changed since.

        Raises ``VsyncError``; a ``RequestFailed`` has a code such as ``permission`` or ``older_node``. Any part of
        the rows may be installed then.
        """

    def end_doubt(self, client: Client, timeout: float) -> bool:
        """Let programs use the rows as they are, and return whether those were in doubt. Raises ``VsyncError``."""


class Extension(Protocol):
    """``url`` is that of the daemon. The other parameters without a description are the options of a command."""

    MAX_NAME: int  #: bytes, for ``vsync metrics --job``

    def check(
        self, url: str | None, status: Status, site: Site, max_wait: float | None, timeout: float
    ) -> list[Finding]:
        """Return what ``vsync check`` reports about waiting requests."""

    def drain_node(self, url: str | None, as_json: bool, timeout: float, undo: bool) -> bool:
        """Do the work of ``vsync drain``, and print its output. Return whether it has succeeded."""

    def scraper(self, url: str | None, space: str, jobs: Sequence[str]) -> Scrape:
        """Return what the threads of ``vsync metrics`` call for each scrape."""

    def page_files(self) -> Traversable:
        """Return the folder with the scripts that ``vsync web`` serves besides its own."""

    def figures(self, status: Status) -> tuple[int | None, int | None]:
        """Return the numbers of table entries and of this node's grants, if they are known."""

    def question(self, path: str, fields: Mapping[str, str]) -> Question:
        """Read the URL of a request by the page. Raises ``ValueError``."""

    def page_reader(self, channel: Channel, status: Status, public: bool) -> PageReader | None:
        """Return the reader for ``vsync web`` and ``vsync top``, or ``None`` if the node lacks the service."""

    def facts(self) -> StoredFacts:
        """Return the part for a recovery."""


def load_extension() -> Extension:
    """Raises ``VsyncError`` if no installed service has one."""
    from vsync.config.plugins import service_modules

    for module in service_modules():
        if hasattr(module, "monitoring_part"):
            extension: Extension = module.monitoring_part()
            return extension
    raise VsyncError("no lock service is installed in this Python environment")
