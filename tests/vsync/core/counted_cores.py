"""Cores with disks in memory, which count the work of each step."""

from __future__ import annotations

import sys
from collections import Counter, deque
from typing import Any

from dlm.node.service import DlmService
from vsync.core.core import Core, Push, Reply
from vsync.ring.outputs import Send
from vsync.service import Credentials
from vsync.services.groups.access import Access
from vsync.services.states.catalog import BLOCK, GLOBAL, STATE, block_row
from vsync.services.states.state import LOG, Checkpoint, State
from vsync.store.blocks import ReadBlock, key_of
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows
from vsync.types.views import ClusterConfig, Peer, RingId
from vsync.wire.frames import FrameType

USER = 1000
BLOCK_DATA = b"entries"  #: of every block that a disk has at the start
GENERATION = (4, 1, 2)
#: A byte that leaves the node counts as a part of a line, because the loop encodes and copies it.
BYTES_PER_LINE = 100


def stored_states(states: int, blocks: range, position: int = 9) -> Copy:
    """Return the disk of a user's often written states, which are called ``s0``, ``s1`` and so on."""
    rows = {GLOBAL: b"\x92\x04\xa0"}
    for number in range(states):
        checkpoint = Checkpoint(b"upload", blocks.start, 0, 0, 0)
        state = State(Access(USER, USER, 0o660), GENERATION, index=blocks.stop, checkpoints=(checkpoint,))
        rows[STATE + b"s%d" % number] = state.encode()
        for index in blocks:
            key = key_of((4, 1, index * states + number), BLOCK_DATA)
            rows[BLOCK + key] = block_row(f"s{number}", LOG, index + 1)
    return Copy(Stamp(RingId(4, 1), position), rows, False, [key[1:] for key in rows if key[:1] == BLOCK])


class CountedCores:
    """Nodes 1 to n on one virtual clock. While ``is_counting``, they count the lines of Python in each step."""

    def __init__(self, count: int = 3, disks: dict[int, Copy] | None = None) -> None:
        peers = tuple(Peer(n, chr(96 + n), (f"127.0.0.1:{n}",)) for n in range(1, count + 1))
        self.cores: dict[int, Core] = {}
        self.now, self.is_counting, self.cut_off = 1, False, set[int]()
        self.longest, self.lines, self.longest_step = 0, 0, ""
        self.frames, self.frame_bytes = Counter[str](), Counter[str]()  #: by kind, one for each receiver
        self.replies: dict[int, Reply] = {}  #: by request
        self.pushes: list[tuple[int, Push]] = []  #: with their nodes
        self._inputs: deque[tuple[int, str, tuple[Any, ...]]] = deque()
        self._rid = self._session = 0
        for node in range(1, count + 1):
            config = ClusterConfig("test", node, peers)
            core = self.cores[node] = Core(config, 1000 + node, [DlmService(config)], None, start_seq=8)
            core.restore_services({})
            core.restore_copies({"facts": Copy(), "states": (disks or {}).get(node, Copy())})
            self._step(node, "start")

    def settle(self) -> None:
        """Run until the nodes that are not cut off have one view, and their disks have its states."""
        nodes = tuple(node for node in self.cores if node not in self.cut_off)
        cores = [self.cores[node] for node in nodes]
        self.until(lambda: all(core.view and core.view.nodes == nodes and core.is_working() for core in cores))
        self.until(lambda: all(core.states.store.reported and core.states.store.confirmed for core in cores))
        self.run(500_000)

    def open(self, node: int, uid: int = USER) -> tuple[int, int]:
        """Return a new client: its node and its session."""
        self._session += 1
        self._step(node, "open_session", self._session, Credentials(self._session, uid, uid, "test"))
        return node, self._session

    def close(self, client: tuple[int, int]) -> None:
        self._step(client[0], "close_session", client[1])

    def post(self, client: tuple[int, int], service: str, verb: str, **args: Any) -> int:
        self._rid += 1
        self._step(client[0], "request", client[1], self._rid, service, verb, args)
        return self._rid

    def call(self, client: tuple[int, int], service: str, verb: str, **args: Any) -> Any:
        return self.results([self.post(client, service, verb, **args)])[0]

    def results(self, rids: list[int]) -> list[Any]:
        for rid in rids:
            self.until(lambda rid=rid: rid in self.replies)
            assert self.replies[rid].ok, self.replies[rid].data
        return [self.replies.pop(rid).data for rid in rids]

    def run(self, span: int) -> None:
        end = self.now + span
        self.until(lambda: self.now >= end)

    def until(self, condition: Any) -> None:
        limit = self.now + 120_000_000
        while not condition():
            assert self.now < limit, "it never happens"
            self.now += 10
            if self._inputs:
                node, name, args = self._inputs.popleft()
                self._step(node, name, *args)
            dues = {node: core.next_deadline() for node, core in self.cores.items()}
            if not self._inputs:
                self.now = max(self.now, min(due for due in dues.values() if due is not None))
            for node in [node for node, due in dues.items() if due is not None and due <= self.now]:
                self._step(node, "fire")

    def _step(self, node: int, name: str, *args: Any) -> None:
        core, lines, before = self.cores[node], 0, sys.gettrace()

        def count(*_: Any) -> Any:
            nonlocal lines
            lines += 1
            return count

        sys.settrace(count if self.is_counting else before)
        try:
            getattr(core, name)(*args, self.now)
            if core.engine.flush_due:
                core.flush(self.now)
            core.release_sessions()
        finally:
            sys.settrace(before)
        lines += sum(self._carry_out(node, output) for output in core.take_outputs()) // BYTES_PER_LINE
        if self.is_counting:
            self.lines += lines
            self.longest, self.longest_step = max((self.longest, self.longest_step), (lines, f"{name} at {node}"))

    def _carry_out(self, node: int, output: Any) -> int:
        """Return about how many bytes that sends."""
        if type(output) is Send:
            kind = FrameType(output.frame[3]).name
            self.frames[kind] += len(output.to)
            self.frame_bytes[kind] += len(output.to) * len(output.frame)
            reached = [to for to in output.to if (to in self.cut_off) == (node in self.cut_off)]
            self._inputs.extend((to, "receive", (output.frame,)) for to in reached)
            return len(output.to) * len(output.frame)
        if type(output) is WriteRows:
            self._inputs.append((node, "rows_written", (output.store, "")))
        elif type(output) is ReadBlock:
            self._inputs.append((node, "block_read", (output.key, BLOCK_DATA)))
        elif type(output) is Reply:
            self.replies[output.rid] = output
        elif type(output) is Push:
            self.pushes.append((node, output))
        values = output.data.values() if type(output) in (Reply, Push) and type(output.data) is dict else ()
        return sum(len(each) for each in values if type(each) is bytes)

    # -- states

    def follow(self, clients: list[tuple[int, int]], name: str = "s0", **args: Any) -> None:
        """Let the clients join the group of a state, and follow it from its end."""
        index = self.cores[1].states.log.catalog.states[name].index
        self.results([self.post(each, "group", "join", group=name, changes=True) for each in clients])
        args = {"group": name, "generation": GENERATION, "reloads": 0, "index": index, **args}
        self.results([self.post(each, "states", "follow", writer=b"%d" % each[1], **args) for each in clients])

    def write(self, client: tuple[int, int], data: bytes, name: str = "s0") -> None:
        self.call(client, "states", "write", group=name, serial=self._rid, seen=0, version=0, writes=[data])
