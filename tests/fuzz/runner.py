"""Runs one target under atheris, in a process of its own: libFuzzer can be started only once, and never returns."""

from __future__ import annotations

import gc
import os
import resource
import signal
import sys
import tempfile
import time
import traceback
import zlib
from pathlib import Path
from random import Random
from types import CodeType, FunctionType

import atheris
from atheris.instrument_bytecode import patch_code

from tests.fuzz.mutation import mutated, spliced
from tests.fuzz.target import Target

#: Functions whose branches guide the search. None of them may branch on a clock, or runs would not repeat.
GUIDES = (
    "vsync.wire", "vsync.ring", "vsync.quorum", "vsync.services", "vsync.core.commit_entry",
    "vsync.types.node_list", "vsync.core.flight_recorder", "vsync.types.settings", "vsync.helpers.shapes",
    "vsync.ipc.framing.Decoder.next", "vsync.ipc.channel",
    "vsync.ipc.server.Server._frame", "vsync.transport.udp_encryption", "vsync.transport.cluster_key",
    "vsync.transport.redundant.RedundantLinks._link_frame", "vsync.runtime.storage.record_file",
    "vsync.runtime.storage.state_directory", "dlm.protocol.arguments", "dlm.table", "dlm.node",
    "vsync.store", "vsync.config", "vsync.types.timing", "vsync.transport.config", "vsync.transport.bundles",
    "vsync.transport.cluster_key.decode_notice", "vsync.transport.udp.UdpTransport._take",
    "vsync.transport.udp_pieces", "vsync.ipc.handshake.welcomed", "vsync.ipc.lease_page", "vsync.client.events",
    "dlm.protocol.idle_page", "dlm.recipes", "dlm.tooz_driver.encoding", "vsync.transport.node_facts.decode_facts",
    "vsync.cluster.keystore", "vsync.cluster.management.messages", "vsync.cluster.management.invited_hosts",
    "vsync.cluster.management.certificates.is_ahead", "vsync.cluster.management.certificates.pin_shown",
    "vsync.cluster.management.certificates.roster_shown",
)  # fmt: skip
OPTIONS = (
    "-max_len=8192", "-len_control=0", "-rss_limit_mb=0", "-verbosity=0",
    "-timeout=86400", "-report_slow_units=86400",  # wall time says nothing on a busy machine; 0 would mean at once
    "-mutate_depth=2",  # little is still readable after more changes in a row
    "-entropic=0",  # it depends on the numbers of the branches, which atheris gives anew in each process
)  # fmt: skip
COLUMNS = "taken", "dropped", "refused", "failed"
HANG_S = 5  #: of CPU time for one case
MEMORY = 1 << 30
IN_MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None  # there a sync waits for no disk


class Hang(BaseException):
    """A case does not end."""


def instrument() -> None:
    """Count branches. Comparisons are not traced: that is slow, and libFuzzer would see addresses."""
    gc.collect()
    functions = [each for each in gc.get_objects() if type(each) is FunctionType]
    patched: dict[tuple[str, CodeType], CodeType] = {}  # closures share their code
    for function in sorted(functions, key=_place):
        name, code = key = _place(function)[0], function.__code__
        if name.startswith(GUIDES) and code.co_filename == sys.modules[function.__module__].__file__:
            if key not in patched:
                patched[key] = patch_code(code, trace_dataflow=False, nested=True)
            function.__code__ = patched[key]
    gc.freeze()


def _place(function: FunctionType) -> tuple[str, int]:
    return f"{function.__module__}.{function.__code__.co_qualname}", function.__code__.co_firstlineno


def fuzz(name: str, kind: type[Target], inputs: int, seed: int, findings: Path) -> bool:
    """Run a target, and print its line. True if nothing was found."""
    with tempfile.TemporaryDirectory(dir=IN_MEMORY) as folder:
        log = Path(folder, "log")
        if not (child := os.fork()):
            try:
                os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT), 2)
                _Run(name, kind(Path(folder)), inputs, seed, findings).start()
            finally:
                traceback.print_exc()
                os._exit(2)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if code not in (0, _Run.FOUND):
            print(f"{name} has ended with code {code}:\n{log.read_text(errors='replace')[-2000:]}", flush=True)
        return code == 0


class _Run:
    FOUND = 3

    def __init__(self, name: str, target: Target, inputs: int, seed: int, findings: Path) -> None:
        self.name, self.target, self.inputs, self.seed, self.findings = name, target, inputs, seed, findings
        self.dice = Random(seed)
        self.seeds = [*target.sweep[: inputs // 2], *target.seeds]  # as files, their order would differ
        self.cases = self.watched = self.checksum = 0
        self.found: set[str] = set()

    def start(self) -> None:
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY, MEMORY))
        signal.signal(signal.SIGVTALRM, self._watch)
        signal.setitimer(signal.ITIMER_VIRTUAL, HANG_S, HANG_S)
        atheris.Setup([self.name, f"-seed={self.seed}", *OPTIONS], self._case, custom_mutator=self._mutate)
        atheris.Fuzz()

    def _mutate(self, data: bytes, longest: int, seed: int) -> bytes:
        if self.seeds:
            return self.seeds.pop()
        roll, start = self.dice.random(), self.target.msgpack_at
        if self.dice.random() < 0.3:  # most of what libFuzzer keeps is broken already
            data = self.dice.choice(self.target.seeds)
        if start is not None and roll < (0.3 if self.target.inputs > 100_000 else 0.85):
            return mutated(data, start, self.dice)[:longest]
        return spliced(data, self.dice)[:longest]  # not ``atheris.Mutate``: the seed alone decides

    def _case(self, data: bytes) -> None:
        self.cases += 1
        self.checksum = zlib.crc32(data, self.checksum)
        try:
            self.target.run(data)
        except (Exception, Hang) as error:  # noqa: BLE001 - that is a finding
            self._report(error, data)
        if self.target.counts.total() >= self.inputs:
            self._end()

    def _watch(self, *signal: object) -> None:
        if self.watched == self.cases:
            raise Hang
        self.watched = self.cases

    def _report(self, error: BaseException, data: bytes) -> None:
        self.target.counts["failed"] += 1
        calls = [f"{Path(f.f_code.co_filename).name}:{line}" for f, line in traceback.walk_tb(error.__traceback__)]
        where = " < ".join(calls[:-4:-1])
        if where not in self.found:
            self.found.add(where)
            self.findings.mkdir(parents=True, exist_ok=True)
            path = self.findings / f"{self.name}-{zlib.crc32(data):08x}"
            path.write_bytes(data)
            print(f"FOUND {path}: {error!r:.100} at {where}", flush=True)

    def _end(self) -> None:
        counts = self.target.counts
        numbers = "".join(f"{n:>10}" for n in (self.cases, counts.total(), *(counts[each] for each in COLUMNS)))
        print(f"{self.name:18}{numbers}  {self.checksum:08x}{time.process_time():10.1f}", flush=True)
        os._exit(self.FOUND if self.found else 0)
