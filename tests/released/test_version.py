"""The version tells the current code from every release."""

from __future__ import annotations

from pathlib import Path

from packaging.version import Version

import vsync
from tests.released.cluster import RELEASES, version_of


def test_the_version_exceeds_that_of_every_released_wheel(release: Path) -> None:
    """Otherwise ``pip install -U`` keeps the old code, and ``vsync status`` cannot tell old nodes from new ones."""
    assert Version(vsync.__version__) > Version(version_of(release))


def test_every_wheel_belongs_to_a_listed_release() -> None:
    assert sorted(wheel.parent for wheel in Path(__file__).parent.rglob("*.whl")) == sorted(RELEASES)
