"""The part of the service interface by which tools show and drain locks. No daemon imports it.

The module that the lock service's entry point names has a function ``monitoring_part``, which returns an
``Extension``. Loading that takes as long as ``import dlm``, so a command does it only when it needs to.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from vsync.errors import VsyncError

if TYPE_CHECKING:
    from importlib.resources.abc import Traversable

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


def load_extension() -> Extension:
    """Raises ``VsyncError`` if no installed service has one."""
    from vsync.config.plugins import service_modules

    for module in service_modules():
        if hasattr(module, "monitoring_part"):
            extension: Extension = module.monitoring_part()
            return extension
    raise VsyncError("no lock service is installed in this Python environment")
