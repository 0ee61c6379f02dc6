"""Collects the facts of this node, for the other nodes and for the status."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import vsync
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.seeds.declared import Declarations
from vsync.core.core import Core
from vsync.errors import NotConnected
from vsync.helpers.clock import boot_us, wall_us
from vsync.helpers.text import one_line
from vsync.ring.outputs import LogEvent
from vsync.ring.roll_call import probation
from vsync.runtime.disk_watch import DiskWatch
from vsync.runtime.gauges import Gauges
from vsync.runtime.next_start import NextStart
from vsync.runtime.overview import Overview
from vsync.transport import Transport
from vsync.transport.node_facts import KEY_LIST, LEFT, FactExchange, Facts
from vsync.transport.redundant import RedundantLinks
from vsync.types.limits import MemoryUse, notable_percent
from vsync.types.node_list import NodeList
from vsync.types.settings import Settings
from vsync.types.views import ClusterConfig

LAST_WORDS = 300  #: characters
RUNNING = "running"  #: an empty file in the state directory, from the start to the goodbye


class Vitals:
    """Used by the node's thread. ``file``: the configuration file, if there is one."""

    def __init__(
        self,
        core: Core,
        transport: Transport,
        state_dir: str | None,
        file: str,
        wishes: Wishes | None = None,
    ) -> None:
        self.disk = DiskWatch(state_dir, self._tell)
        self.key_list: Callable[[], str] | None = None  #: returns its fingerprint, if there is one
        self._core, self._state_dir = core, state_dir
        self._links = transport if isinstance(transport, RedundantLinks) else None  # others carry no notices
        self._exchange = self._links.facts if self._links else FactExchange(0, core.me.node)
        self._gauges = Gauges(state_dir, file, core.me.node, self._file_changed)
        keys = self._links.keys_in_force if self._links else None
        self._next_start = NextStart(file, core.me.node, keys, state_dir)
        self._declarations = Declarations(core, state_dir, file, wishes)
        self._file: Settings | None = None  # what the file says, if it was edited
        self._started = boot_us()
        self._pauses = {"count": 0, "last_us": 0, "longest_us": 0}
        self._paused_at: int | None = None
        self._ended: str | None = None
        self._view = core.view
        self._own_memory: tuple[int, int] | None = None  # percentage and limit, while a threshold is near
        self._fullest: MemoryUse | None = None
        self._told_memory: Facts = {}
        self._post: Callable[[Callable[[], None]], None] | None = None  # to the node's thread
        self._exchange.on_shortage = self._compare_memory_soon

    def start(self, socket: Path | None, pages: Path | None, *looks: Callable[[], None]) -> None:
        """Begin to watch and to tell. ``looks`` are called each second.

        ``socket``: where the node serves clients. ``pages``: the directory of their lease pages.
        A node without a socket is part of a program, which may have other plans for the file.
        """
        self._note_start()
        self._exchange.own = self._own
        self._core.nodes.edited_settings = self._edited_settings
        self.disk.start(socket)
        self._gauges.pages = pages
        self._gauges.start(*looks, self._declarations.look, *([self._next_start.look] if socket else []))
        self._tell_soon()

    def close(self, last_words: str | None) -> None:
        """End the threads, and tell the other nodes why this one ends."""
        if last_words is not None:
            self._ended = one_line(last_words)[:LAST_WORDS]
            with contextlib.suppress(Exception):  # it may be the transport that has failed
                self._tell()
        self.disk.close()
        self._gauges.close()
        if last_words == LEFT and self._state_dir is not None:
            with contextlib.suppress(OSError):
                Path(self._state_dir, RUNNING).unlink()

    def logged(self, event: LogEvent) -> None:
        """The core has logged something. It does with each pause and each view."""
        if event.name == "process_pause":
            pauses, took = self._pauses, event.fields["paused_ms"] * 1000
            pauses.update(count=pauses["count"] + 1, last_us=took, longest_us=max(took, pauses["longest_us"]))
            self._paused_at = boot_us()
        if (view := self._core.view) is not self._view and view is not None:
            self._view = view
            self._exchange.members = {member.node: member.incarnation for member in view.members}
            self._tell_soon()

    def memory_measured(self, post: Callable[[Callable[[], None]], None], used: int, limit: int) -> None:
        """Called by the thread of the ``MemoryWatch``. It wakes the node's thread only near a limit."""
        self._post, percent = post, notable_percent(used, limit)
        if percent or self._own_memory or self._fullest:
            self._own_memory = (percent, limit) if percent else None
            self._compare_memory_soon()

    def _compare_memory_soon(self) -> None:
        if self._post is not None:  # an embedded node measures nothing
            with contextlib.suppress(NotConnected):
                self._post(self._compare_memory)

    def _compare_memory(self) -> None:
        """Tell the services which member is fullest. Writers fill a reserve quickly, so no news is delayed."""
        me, own = self._core.me.node, self._own_memory
        uses = [MemoryUse(me, *own)] if own else []
        for node, incarnation in self._exchange.members.items():
            facts = said.facts if node != me and (said := self._exchange.said.get(node)) else {}
            if "memory" in facts and facts["incarnation"] == incarnation:
                uses.append(MemoryUse(node, *facts["memory"]))
        if (use := max(uses, key=lambda each: each.percent, default=None)) != self._fullest:
            self._fullest = use
            self._core.memory_measured(use, boot_us())
        if (told := self._memory_facts()) != self._told_memory:
            self._told_memory = told
            self._tell()

    def status(self, transport: Mapping[str, Any]) -> dict[str, Any]:
        """Return the part of the status that is about all nodes. ``transport`` is the transport's part."""
        core, now = self._core, boot_us()
        overview = Overview(
            core.config, self._exchange, self._own(now), core.node.history.left, core.node.since, now
        )
        refused = {row["node"] for row in (*core.engine.status()["refused"], *transport.get("refused", ()))}
        here = {"state_dir": self._state_dir and one_line(self._state_dir), "pid": os.getpid()}
        declared = {"declared": self._declarations.status()}
        return {"facts": list(overview.rows.values()), "absent": overview.absent(refused), **here, **declared}

    def _note_start(self) -> None:
        """If all daemons have crashed at once, none remembers that. So each finds it out for itself."""
        if self._state_dir is not None:
            try:
                Path(self._state_dir, RUNNING).touch(0o600, exist_ok=False)
            except FileExistsError:
                self._core.node.history.crashed(self._core.me.node, boot_us())
            except OSError:
                pass  # the disk has its own finding

    def _own(self, now: int) -> Facts:
        core, view, links = self._core, self._view, self._links
        members = list(view.nodes) if view else []
        others = [peer.node for peer in core.config.peers if peer.node != core.me.node]
        storing_us = max((store.status()["writing_us"] for store in core.stores.values()), default=0)
        return {
            "version": vsync.__version__,
            "incarnation": core.me.incarnation,
            "uptime_us": now - self._started,
            "wall_us": wall_us() - (boot_us() - now),
            "view": str(view.id) if view else None,
            "members": members,
            "primary": bool(view and view.primary),
            "hears": [node for node in others if (self._exchange.hears(node, now) if links else node in members)],
            "links_down": links.links_down() if links else [],
            "pauses": {**self._pauses, "last_ago_us": self._paused_at and now - self._paused_at},
            "disk": self.disk.facts(self._gauges.free_bytes, now, self._gauges.lacks_inodes, storing_us),
            **({"no_inodes": True} if self._gauges.lacks_inodes else {}),
            **({"unwritable": True} if self._gauges.unwritable else {}),
            **({"runtime_full": True} if self._gauges.runtime_full else {}),
            **self._memory_facts(),
            "descriptors": self._gauges.descriptors,
            "file": self._file.encode() if self._file else b"",
            "ended": self._ended,
            **self._remote_facts(),
            **self._next_start.facts,
            **({"dropped": dropped} if (dropped := core.node.history.dropped(now)) else {}),
            **self._sick_facts(),
            **(links.quality.facts if links else {}),
            **({} if all(service.wants_clients() for service in core.by_name.values()) else {"drains": True}),
        }

    def _sick_facts(self) -> Facts:
        rows = probation.sick_nodes(self._core.engine)
        told = [(row["node"], row["symptom"], row["failures"], row["probation_us"]) for row in rows]
        return {"sick_nodes": told} if told else {}

    def _memory_facts(self) -> Facts:
        memory = self._own_memory
        return {"memory": memory} if memory and any(each.fills_memory() for each in self._core.services) else {}

    def _remote_facts(self) -> Facts:
        """Where others serve remote clients, a node shows that its release waits for them."""
        if self.key_list is not None:
            return {KEY_LIST: self.key_list()}
        return {KEY_LIST: ""} if any(said.facts.get(KEY_LIST) for said in self._exchange.said.values()) else {}

    def _tell(self) -> None:
        if self._links is not None:
            self._links.tell_facts(boot_us())

    def _tell_soon(self) -> None:
        if self._links is not None:
            self._links.facts_changed(boot_us())

    def _file_changed(self, config: ClusterConfig) -> None:
        """Called by the thread of the gauges. Only what people are told depends on these two."""
        self._file, self._core.nodes.edited_nodes = config.settings, NodeList.of_file(config.peers)

    def _edited_settings(self, node: int) -> Settings | None:
        if node == self._core.me.node:
            return self._file
        said = self._exchange.said.get(node)
        if said is None or said.facts["incarnation"] != self._exchange.members.get(node):
            return None
        return Settings.decode(said.facts["file"])
