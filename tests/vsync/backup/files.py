"""Backups for tests that look at the managed part or the facts, or that alter them."""

from dataclasses import replace

from vsync.backup.file import FACTS, open_backup


def read_backup(path):
    """Return a managed cluster's backup without its states. ``text()`` writes that in format 1 or 2."""
    with open_backup(path) as saved:
        return replace(saved.managed, stores={FACTS: saved.stores[FACTS].rows} if FACTS in saved.stores else {})
