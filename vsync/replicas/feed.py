"""Reads a checkpoint and the log into the program, in their order. The node sends only what is confirmed.

The answer to ``follow`` is a *plan*: perhaps a checkpoint, then blocks of entries, then the newest entries. Further
ones are pushed, up to a limit, after which the member asks for a new plan.
"""

from __future__ import annotations

import contextlib
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from io import BytesIO

import msgpack

from vsync.errors import VsyncError
from vsync.replicas.applier import Applier
from vsync.replicas.link import Answer, Asker, Link, Place

_NOT_LOADED = "load cannot read the stored state. Fix it, or use another name if the state is another program's"


class Feed:
    """``on_load`` gets the plan and the checkpoint's last entry when the program has loaded one."""

    def __init__(self, link: Link, applier: Applier, on_load: Callable[[Answer, int], None]):
        #: The generation of the program's copy, and how many checkpoints it had discarded. ``None`` without a copy.
        self.history: tuple[Place, int] | None = None
        self.index = 0  #: of the last entry that the applier has got
        self.avoid: bytes | None = None  #: a checkpoint that could not be loaded
        self.is_live = False  #: The node pushes each further entry.
        self._link, self._machine, self._applier, self._on_load = link, link.machine, applier, on_load
        self._asker = Asker(link)
        self._plan: Answer = {}
        self._checkpoint: Answer | None = None  # while its pieces are fetched
        self._pieces: dict[bytes, bytes] = {}  # they outlast a plan, so that a new view costs no second fetch
        self._keys: deque[bytes] = deque()
        self._entries: deque[bytes] = deque()  # they follow those in the blocks

    @property
    def is_loading(self) -> bool:
        """True until the program has loaded the plan's checkpoint."""
        return self._checkpoint is not None

    @property
    def is_drained(self) -> bool:
        """True if the applier has all that the node has sent or named."""
        return not self._keys and self._checkpoint is None

    @property
    def has_caught_up(self) -> bool:
        """True if it is drained, and the plan has reached the end of the log."""
        return self.is_drained and self.history is not None and not self._plan["last"]

    def start(self, plan: Answer) -> None:
        """Follow a new plan."""
        self.stop()
        self._plan, self._checkpoint, self.is_live = plan, plan.get("checkpoint"), not plan["last"]
        pieces = self._checkpoint["pieces"] if self._checkpoint else ()
        self._pieces = {key: self._pieces[key] for key in pieces if key in self._pieces}
        self._keys.extend([*(key for key in pieces if key not in self._pieces), *plan["blocks"]])
        self._entries.append(plan["tail"])
        self._advance()

    def stop(self) -> None:
        """Drop the plan. The copy stays as it is."""
        self._asker.cancel()
        self._checkpoint, self.is_live = None, False
        self._keys.clear()
        self._entries.clear()

    def on_entry(self, entry: bytes, is_last: bool) -> None:
        """Take a push."""
        if not self.is_live:
            return
        self.is_live = not is_last
        if self.is_drained:
            self._take(msgpack.unpackb(entry))
        else:
            self._entries.append(entry)

    def act(self) -> None:
        """Ask for the next block."""
        if self._keys and self._asker.is_free():
            self._asker.ask("block", {"key": self._keys[0]}, partial(self._on_block, self._keys[0]))

    def _on_block(self, key: bytes, answer: Answer) -> None:
        self._keys.popleft()
        self.act()  # the node reads the next one meanwhile
        if self._checkpoint is not None:
            self._pieces[key] = answer["data"]
        else:
            self._take_all(answer["data"])
        self._advance()

    def _advance(self) -> None:
        if self._checkpoint is not None and len(self._pieces) == len(self._checkpoint["pieces"]):
            self._load(self._checkpoint)
        while self.is_drained and self._entries:
            self._take_all(self._entries.popleft())
        if self.has_caught_up and (entries := self._machine.entries) is not None:
            entries.publish()

    def _load(self, checkpoint: Answer) -> None:
        pieces = [self._pieces.pop(key) for key in checkpoint["pieces"]]
        split = len(pieces) - checkpoint["extra"]
        state, queued = b"".join(pieces[:split]), b"".join(pieces[split:])
        del pieces
        if (entries := self._machine.entries) is not None:
            entries.stage()
        try:
            self._machine.load(state)
        except Exception as error:
            if not checkpoint["has_older"]:
                error.add_note(_NOT_LOADED)
                raise
            self._fall_back(checkpoint, error)
            return
        for write in msgpack.Unpacker(BytesIO(queued), max_buffer_size=0):
            with contextlib.suppress(Exception):  # its writer has gone, and all members have the same outcome
                self._machine.apply(write)
        plan, self._checkpoint, self.index = self._plan, None, checkpoint["base"]
        self.history = tuple(plan["generation"]), plan["reloads"]
        self._applier.restart(self.index, plan["version"])
        self._on_load(plan, self.index)

    def _fall_back(self, checkpoint: Answer, error: Exception) -> None:
        name = self._link.group.name
        text = (
            f"the newest checkpoint of {name!r} cannot be loaded ({type(error).__name__}: {error}), so this member "
            "uses the previous one and its log. Fix save or load, and run vsync states discard"
        )
        self._link.notices.append((logging.ERROR, text))
        self.avoid, self.history = checkpoint["id"], None
        self._link.on_again()

    def _take_all(self, entries: bytes) -> None:
        for entry in msgpack.Unpacker(BytesIO(entries)):
            self._take(entry)

    def _take(self, entry: list[int]) -> None:
        if entry[0] > self.index + 1:
            raise VsyncError(f"the log of {self._link.group.name!r} lacks the entry {self.index + 1}")
        if entry[0] > self.index:
            self.index = entry[0]
            self._applier.take(entry)
