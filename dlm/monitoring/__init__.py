"""What the commands of ``vsync`` show of locks. This module is a ``vsync.monitoring.extension.Extension``."""

from dlm.monitoring.drain import drain_node
from dlm.monitoring.long_waits import check
from dlm.monitoring.metrics import scraper
from dlm.monitoring.page import figures, page_files, page_reader, question
from dlm.protocol.arguments import MAX_NAME

__all__ = ["MAX_NAME", "check", "drain_node", "figures", "page_files", "page_reader", "question", "scraper"]
