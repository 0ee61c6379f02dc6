"""The lock service of release 0.2.0, as far as the others notice it."""

from __future__ import annotations

from collections.abc import Sequence

from dlm.node.service import DlmService
from dlm.replication.present_rules import RULES_ASIDE
from vsync.types import View

__all__ = ["FormerService"]


class FormerService(DlmService):
    """It does not know the newest kinds of messages, so no member of its view sends them."""

    def asides(self, attempts: Sequence[View] = ()) -> dict[int, bytes]:
        """See ``DlmService.asides``."""
        return {key: value for key, value in super().asides(attempts).items() if key != RULES_ASIDE}
