"""The version tells the current code from every release."""

from __future__ import annotations

from packaging.version import Version

import vsync
from tests.released.cluster import LAST, version_of


def test_the_version_exceeds_that_of_the_last_release() -> None:
    """Otherwise ``pip install -U`` keeps the old code, and ``vsync status`` cannot tell old nodes from new ones."""
    assert Version(vsync.__version__) > Version(version_of(LAST))


def test_only_the_last_release_has_a_wheel() -> None:
    (wheel,) = LAST.parent.rglob("*.whl")
    assert (wheel.parent, wheel.name.split("-")[1]) == (LAST, version_of(LAST))
