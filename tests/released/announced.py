"""The breaking changes that the changelog announces. ``test_manual.py`` explains how it must name them."""

import re

from tests.released.cluster import LAST, version_of
from tests.repo.pages import ROOT


def upgrading(changelog):
    """Return the names in backticks under "Upgrading" in the newest section, if that is of a later release."""
    newest = changelog.split("\n## ")[1]
    steps = newest.partition("\n### Upgrading\n")[2].partition("\n### ")[0]
    is_released = newest.startswith(f"{version_of(LAST)} ")
    return set() if is_released else set(re.findall(r"`([^`]+)`", " ".join(steps.split())))


ANNOUNCED = upgrading((ROOT / "CHANGELOG.md").read_text())


def check(breaks):
    """``breaks`` yields the name of each thing that has changed, and what is wrong with it."""
    silent = sorted({f"`{name}` {what}" for name, what in breaks if name not in ANNOUNCED})
    assert not silent, 'restore these, or name them under "Upgrading":\n' + "\n".join(silent)
