"""A job scheduler without a server. Run ``python scheduler.py NODE`` for the nodes a, b and c.

Each program embeds a node. The elected leader adds jobs to a replicated board, and all programs work on them, each
job under its own lock. See docs/embedding.md.
"""

import json
import logging
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import dlm
import vsync

TIMEOUT_S = 5.0
INTERVAL_S = 0.2

log = logging.getLogger("scheduler")


class Board:
    """The replicated state. Only ``apply`` and ``load`` change it, so it is equal in all programs."""

    def __init__(self) -> None:
        self.mutex = threading.Lock()  # the replica's thread writes while the worker reads
        self.term = 0  # the fencing token of the newest leader
        self.added = 0
        self.jobs: dict[str, dict[str, Any]] = {}

    def apply(self, data: bytes) -> Any:
        kind, *arguments = json.loads(data)
        with self.mutex:
            return getattr(self, f"apply_{kind}")(*arguments)  # an unknown kind must raise

    def apply_add(self, term: int) -> str | None:
        """Add a job and return its name, unless a newer leader has written."""
        if term < self.term:
            return None
        self.term = term
        self.added += 1
        name = f"job-{self.added}"
        self.jobs[name] = {"fence": 0, "done": False}
        return name

    def apply_start(self, name: str, fence: int) -> bool:
        """Give a job to the holder of its lock. Earlier holders can no longer finish it."""
        job = self.jobs.get(name)
        if job is None or job["done"] or fence < job["fence"]:
            return False
        job["fence"] = fence
        return True

    def apply_finish(self, name: str, fence: int) -> bool:
        """Mark a job as done, unless another worker has taken it over."""
        job = self.jobs.get(name)
        if job is None or fence != job["fence"]:
            return False
        job["done"] = True
        return True

    def save(self) -> bytes:
        return json.dumps([self.term, self.added, self.jobs]).encode()

    def load(self, data: bytes) -> None:
        with self.mutex:
            self.term, self.added, self.jobs = json.loads(data)

    def open_jobs(self) -> list[str]:
        with self.mutex:
            return [name for name, job in self.jobs.items() if not job["done"]]


class Scheduler:
    """One of the three programs: a worker, and a candidate for the leadership."""

    version = 1
    board_class = Board

    def __init__(self, node: vsync.Node, locks: dlm.Client, stopping: threading.Event) -> None:
        self.locks = locks
        self.stopping = stopping
        self.election = locks.election("scheduler", identity=node.name)
        self.board = board = self.board_class()
        self.replica = vsync.Replica(
            node, "board", apply=board.apply, save=board.save, load=board.load, version=self.version
        )

    def run(self) -> None:
        """Work until the program is told to stop."""
        with self.replica, ThreadPoolExecutor() as threads:
            self.wait_for_board()
            results = [threads.submit(self.repeat, step) for step in (self.lead, self.work)]
            while not self.stopping.wait(INTERVAL_S):
                pass  # Python runs a signal handler only while the main thread is awake
            for each in results:
                each.result()

    def wait_for_board(self) -> None:
        while not self.stopping.is_set():
            try:
                self.replica.sync(TIMEOUT_S)
            except (TimeoutError, vsync.StateLost) as error:
                log.warning("waiting for the board: %s", error)
                time.sleep(INTERVAL_S)
            else:
                log.info("ready in generation %s", self.replica.generation)
                return

    def repeat(self, step: Callable[[], None]) -> None:
        """Retry a step after failures of the cluster. Any other error stops the program."""
        try:
            while not self.stopping.wait(INTERVAL_S):
                try:
                    step()
                except dlm.LockTimeout:
                    pass  # another program is the leader
                except (TimeoutError, dlm.LockLost, dlm.NoQuorum, vsync.StateLost) as error:
                    log.warning("will retry: %s", error)
        finally:
            self.stopping.set()

    def lead(self) -> None:
        with self.election.campaign(timeout=1) as term:
            log.info("leading in term %d", term.fence)
            while term.valid and not self.stopping.wait(INTERVAL_S):
                self.plan(term.fence)

    def plan(self, term: int) -> None:
        if name := self.write("add", term):
            log.info("added %s", name)

    def work(self) -> None:
        """Work on open jobs. The local list may be outdated, but the ``start`` write decides who gets a job."""
        for name in self.board.open_jobs():
            if self.stopping.is_set():
                return
            if held := self.locks.try_lock(f"jobs/{name}"):
                with held:
                    self.do_job(name, held.fence)

    def do_job(self, name: str, fence: int) -> None:
        if self.write("start", name, fence):
            log.info("started %s", name)
            time.sleep(INTERVAL_S)  # the real work goes here
            if self.write("finish", name, fence):
                log.info("finished %s", name)

    def write(self, *words: object, version: int = 1) -> Any:
        return self.replica.write(json.dumps(words).encode(), TIMEOUT_S, version=version)


def main(scheduler_class: type[Scheduler]) -> None:
    if len(sys.argv) != 2:
        sys.exit(f"usage: python {sys.argv[0]} NODE")
    name = sys.argv[1]
    logging.basicConfig(format=f"{name}: %(message)s")
    log.setLevel(logging.INFO)

    stopping = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopping.set())

    node = vsync.Node(name, "cluster.toml", state_dir=f"{name}.state", socket=f"{name}.sock")
    with node, dlm.Client(node) as locks:
        scheduler_class(node, locks, stopping).run()


if __name__ == "__main__":
    main(Scheduler)
