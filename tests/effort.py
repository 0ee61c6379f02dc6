"""How long the slowest tests search, and from which seed. Only the hosted workflow sets ``THOROUGH``."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import TypeVar

import pytest

__all__ = ["FRESH_SEED", "THOROUGH", "effort", "sample"]

Size = TypeVar("Size")
Case = TypeVar("Case")


def _chosen_seed() -> int:
    chosen = os.environ.get("TEST_SEED", "").strip() or "0"
    if not chosen.isdecimal():
        raise pytest.UsageError(f"TEST_SEED must be a whole number, not {chosen!r}")
    return int(chosen)


ROOT = Path(__file__).parents[1]
THOROUGH = bool(os.environ.get("THOROUGH"))
#: ``$TEST_SEED``, which is 0 in the gate and fresh in the other tiers.
FRESH_SEED = _chosen_seed()


def effort(usual: Size, thorough: Size) -> Size:
    """Return the size of a search: seeds, seconds, or a stride."""
    return thorough if THOROUGH else usual


def sample(cases: Iterable[Case], one_in: int) -> list[Case]:
    """Return the cases that the seed draws from a costly matrix. ``THOROUGH`` takes all."""
    cases = list(cases)
    stride = effort(min(one_in, len(cases)), 1)
    return cases[FRESH_SEED % stride :: stride]
