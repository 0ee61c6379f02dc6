"""Collects the facts of this node, for the other nodes and for the status."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import vsync
from vsync.cluster.keystore.wishes import Wishes
from vsync.core.core import Core
from vsync.errors import NotConnected, StateDirectoryError
from vsync.helpers.clock import boot_us, wall_us
from vsync.helpers.forked import close_in_child
from vsync.helpers.text import one_line
from vsync.ipc.framing import encode
from vsync.ipc.listener import listen
from vsync.ipc.restart_note import second_socket
from vsync.ring.outputs import LogEvent
from vsync.ring.roll_call import probation
from vsync.runtime.declared import Declarations
from vsync.runtime.gauges import Gauges
from vsync.runtime.next_start import NextStart
from vsync.runtime.overview import Overview
from vsync.runtime.storage.state_directory import SLOW_US
from vsync.transport import Transport
from vsync.transport.node_facts import KEY_LIST, LEFT, FactExchange, Facts
from vsync.transport.redundant import RedundantLinks
from vsync.types.limits import MemoryUse, notable_percent
from vsync.types.node_list import NodeList
from vsync.types.settings import Settings
from vsync.types.status.node import STALLED_US, Disk
from vsync.types.views import ClusterConfig

LAST_WORDS = 300  #: characters
TOLD_FILES = 20  #: of those that were set aside, because a notice must stay small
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
            self._exchange.installed({member.node: member.incarnation for member in view.members})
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
            **self._set_aside_facts(),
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

    def _set_aside_facts(self) -> Facts:
        files = [(each.path.name, each.size, each.stays) for each in self._gauges.set_aside[:TOLD_FILES]]
        return {"set_aside": files} if files else {}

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
        self._file, self._core.nodes.edited_nodes = config._settings, NodeList.of_file(config.peers)

    def _edited_settings(self, node: int) -> Settings | None:
        if node == self._core.me.node:
            return self._file
        said = self._exchange.said.get(node)
        if said is None or said.facts["incarnation"] != self._exchange.members.get(node):
            return None
        return Settings.decode(said.facts["file"])


# -- disk watch ------------------------------------------------------------------------------------------------
# Times the writes of a node's thread, and reports a write that hangs.
#
# The report goes to the other nodes, and to programs that connect to ``<socket>.why`` (``vsync.client.probe``).

HUNG_US = 1_000_000  #: other nodes are told of a write that lasts this long
SLOW_SHOWN_US = 300_000_000  #: for this time after a slow write the disk counts as slow
FULL_BYTES = 1 << 20
LOOK_S = 0.5
REST_S = 0.01


class DiskWatch:
    """``tell`` is called by another thread, but only while the node's thread is inside ``writing``."""

    def __init__(self, state_dir: str | None, tell: Callable[[], None]) -> None:
        self._state_dir, self._tell = state_dir, tell
        self._lent = threading.Lock()  # held during ``tell``: the node's thread must not go on meanwhile
        self._since: int | None = None  # of the write that is under way
        self._slow_writes = self._slow_us = self._slow_at = 0
        self._failed = False
        self._closed = threading.Event()
        self._listener: socket.socket | None = None
        self._poll = select.poll()
        self._path: Path | None = None
        self._thread = threading.Thread(target=self._run, name="vsync-disk", daemon=True)

    def start(self, first_socket: Path | None) -> None:
        """Begin to watch. The caller holds the lock of ``first_socket``."""
        if self._state_dir is None:
            return
        if first_socket is not None:
            with contextlib.suppress(OSError):  # the path may be too long; clients then judge by /proc
                path = Path(second_socket(str(first_socket)))
                self._listener, self._path = listen(path), path.absolute()
                self._poll.register(self._listener, select.POLLIN)
                close_in_child(self._close_listener)
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        if self._listener is not None and self._path is not None:
            with contextlib.suppress(OSError):
                self._listener.shutdown(socket.SHUT_RDWR)  # wakes the thread
                self._path.unlink()
        if self._thread.is_alive():
            self._thread.join()
        self._close_listener()

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """The block writes to the state directory, and touches neither core nor transport."""
        with self._lent:
            self._since = began = boot_us()
        try:
            yield
        except StateDirectoryError:
            self._failed = True
            raise
        finally:
            with self._lent:
                self._since = None
        if (took := boot_us() - began) > SLOW_US:
            self._slow_writes += 1
            self._slow_us, self._slow_at = took, began + took

    def facts(self, free_bytes: int | None, now: int, lacks_inodes: bool = False, storing_us: int = 0) -> Disk:
        """Return ``disk`` of the status. ``storing_us`` is the age of the oldest unfinished write of a store.

        Such a write only makes the disk ``slow``: to the other nodes, ``hung`` means that this one reads no frames.
        """
        slow_us, ago = self._slow_us, now - self._slow_at if self._slow_writes else None
        if storing_us >= STALLED_US:
            slow_us, ago = storing_us, 0
        states = {
            "none": self._state_dir is None,
            "hung": self._since is not None,
            "full": lacks_inodes or (free_bytes is not None and free_bytes < FULL_BYTES),
            "failed": self._failed,
            "slow": ago is not None and ago < SLOW_SHOWN_US,
        }
        return {
            "state": next((state for state, holds in states.items() if holds), "ok"),
            "free_bytes": free_bytes,
            "slow_writes": self._slow_writes,
            "slow_us": slow_us if self._since is None else now - self._since,
            "slow_ago_us": ago if self._since is None else 0,
        }

    def _writing_us(self) -> int:
        since = self._since
        return 0 if since is None else boot_us() - since

    def _run(self) -> None:
        tell_at = 0
        while not self._closed.is_set():
            self._serve()
            with self._lent:
                if self._writing_us() >= HUNG_US and boot_us() >= tell_at:
                    tell_at = boot_us() + HUNG_US
                    self._tell()

    def _serve(self) -> None:
        """Wait a moment for a client, and answer it. Then rest, so that clients cannot keep the interpreter."""
        if self._listener is None:
            self._closed.wait(LOOK_S)
        elif self._poll.poll(LOOK_S * 1000):
            with contextlib.suppress(OSError), self._listener.accept()[0] as client:
                client.send(encode([self._writing_us(), one_line(str(self._state_dir))]), socket.MSG_NOSIGNAL)
            self._closed.wait(REST_S)

    def _close_listener(self) -> None:
        if self._listener is not None:
            self._listener.close()
