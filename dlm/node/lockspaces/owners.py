"""Lockspaces that have an owner in the configuration, so that they do not belong to whoever names them first.

A node creates them with an ordinary ordered message whenever its table lacks one. The file decides only what the
node sends, never what it does with a message. So all tables stay equal when files differ: the first message wins.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from dlm.table import constants
from dlm.table.lockspace_options import Configured, Ownership
from dlm.table.lockspaces import CREATE, Spaces
from vsync.helpers.text import as_word, shell_words
from vsync.types.status.problem import Problem


def creation(configured: Configured, name: str, answer: str) -> tuple[Any, ...] | None:
    """Return the end of the message that creates a lockspace as the file says; ``None`` if that names no owner."""
    owner = configured.owners.get(name)
    return None if owner is None else (CREATE, *owner, configured.options(name, answer))


def other_owners(configured: Configured, spaces: Spaces) -> Iterator[Problem]:
    """What this node's file says about owners, and is not in force."""
    for name, file in sorted(configured.owners.items()):
        space = spaces.get(name)
        if space and (force := Ownership(space.uid, space.gid, space.permissions, space.value_limit)) != file:
            yield Problem(
                "lockspace_owner_differs",
                f"lockspace {as_word(name)} has {force}, but this node's configuration says {file}",
                f"make all configuration files agree, then recreate it: dlm space release {shell_words(name)}",
            )


def without_room(configured: Configured, spaces: Spaces) -> Iterator[Problem]:
    """Name the first lockspace of this node's file that a limit keeps out of the table."""
    missing = {name: file.uid for name, file in configured.owners.items() if spaces.get(name) is None}
    owned = Counter(space.uid for space in spaces) if missing else Counter()
    for name, uid in sorted(missing.items()):
        if len(spaces.by_name) >= constants.MAX_SPACES:
            why = f"the cluster has {constants.MAX_SPACES}"
        elif uid and owned[uid] >= constants.MAX_PER_USER:
            why = f"user {uid} has {constants.MAX_PER_USER}"
        else:
            continue
        yield Problem(
            "lockspace_without_room",
            f"configured lockspace {as_word(name)} was not created because {why} lockspaces already",
            "correct the configuration files, or make room with dlm space release",
        )
        return
