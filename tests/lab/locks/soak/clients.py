"""A client process of a soak: a thread for each client. Only ``Soak`` starts this program.

After SIGTERM each client ends its round. SIGUSR1 writes the stacks of the threads to the log.
"""

from __future__ import annotations

import ctypes
import faulthandler
import gc
import random
import signal
import sys
import threading
import traceback
from pathlib import Path

import dlm
import vsync
from tests.lab.locks.soak.board import Board
from tests.lab.locks.soak.loads import LOADS, Place, forgetful_registers, kind_of
from tests.lab.locks.soak.plan import PROBLEMS, SoakPlan, append
from tests.lab.locks.storm.client import Book
from vsync.helpers.clock import boot_us

#: What a program must expect during faults. Any other exception is a problem.
EXPECTED = (dlm.LockLost, dlm.NotConnected, vsync.NotConnected, TimeoutError)
COLLECT_S = 10.0
SIGNALS = {signal.SIGTERM, signal.SIGUSR1}


def main(folder: Path, process: int, life: int, urls: list[str]) -> None:
    """Run the clients of one process until SIGTERM. ``urls`` are ``NODE=URL``."""
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    plan, name = SoakPlan.load(folder), f"c{process + 1}.{life}"
    board, stopping = Board(folder, plan.clients), threading.Event()
    registers = forgetful_registers(folder, plan.names)
    writes = process < plan.processes - 1  # each life of the last one would read the registers from their start
    threads = []
    for index in range(process, plan.clients, plan.processes):
        node, _, url = urls[index % len(urls)].partition("=")
        book = Book(f"{name}/{index}", folder / f"{name}.notes", index + 1)
        chance = random.Random(f"{plan.seed}/{book.client}")
        place = Place(index, node, url, plan.hot, plan.kept, chance, book, registers, writes)
        arguments = (place, plan.pace, board, folder, stopping)
        threads.append(threading.Thread(target=_do_rounds, args=arguments, name=f"client {index}"))
        threads[-1].start()
    threading.Thread(target=_collect_garbage, args=(stopping,), name="garbage").start()
    while signal.sigwait(SIGNALS) != signal.SIGTERM:
        _print_stacks()
    stopping.set()
    for thread in threads:
        thread.join()


def _do_rounds(place: Place, pace: float, board: Board, folder: Path, stopping: threading.Event) -> None:
    board.end(place.index, served=False)  # the round in which a former life was killed
    one_round = LOADS[kind_of(place.index)](place)
    while not stopping.wait(place.chance.uniform(0, 2 * pace)):
        board.begin(place.index, boot_us())
        served = False
        try:
            served = one_round()
        except EXPECTED:
            pass
        except Exception:  # noqa: BLE001 - it is in the verdict, and the soak goes on
            append(folder / PROBLEMS, ["error", f"{place.book.client} at {boot_us()}: {traceback.format_exc()}"])
        board.end(place.index, served)


def _collect_garbage(stopping: threading.Event) -> None:
    """Python lets old garbage lie for minutes, and glibc keeps what threads have freed. Both look like growth."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    while not stopping.wait(COLLECT_S):
        gc.collect()
        if trim is not None:
            trim(0)


def _print_stacks() -> None:
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    for ident, frame in sys._current_frames().items():
        print(f"-- {names.get(ident)}\n{''.join(traceback.format_stack(frame))}", flush=True)


if __name__ == "__main__":
    faulthandler.enable()
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:])
