"""What the commands of ``vsync`` show of locks. This module is a ``vsync.monitoring.extension.Extension``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.monitoring.drain import drain_node
from dlm.monitoring.long_waits import check
from dlm.monitoring.metrics import scraper
from dlm.monitoring.page import figures, page_files, page_reader, question
from dlm.protocol.arguments import MAX_NAME

if TYPE_CHECKING:
    from vsync.monitoring.extension import StoredFacts

__all__ = [
    "MAX_NAME", "check", "drain_node", "facts", "figures", "page_files", "page_reader", "question", "scraper",
]  # fmt: skip


def facts() -> StoredFacts:
    """Load the part for a recovery. It imports the lock table, which no other command needs."""
    from dlm.monitoring import stored_facts

    return stored_facts
