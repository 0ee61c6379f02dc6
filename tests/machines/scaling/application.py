"""One instance of a service with a leader, locks and a dictionary. It runs until SIGTERM.

It handles no exception, so every failed call shows on standard error.
"""

import argparse
import contextlib
import json
import logging
import math
import signal
import socket
import threading
import time

import dlm
import vsync
from tests.machines.programs import SAMPLE_S, Use, record

SEEDS, EXPECT, REMOVE_AFTER_S = "shop.test", 3, 5
DICTIONARY = "shop"
OWN, ORDERS, LEADER = range(3)
PAUSE_S = 0.2  #: between two orders


def uses(host):
    """The locks of the instance on this host, in the order of their numbers."""
    return Use(f"own/{host}"), Use("orders"), Use("leader")


def look(number, held):
    """Record the state of a lock. Return false if it is permanently lost."""
    before, is_valid = time.monotonic(), held.valid
    is_lost = not is_valid and held.lost.reason not in (None, "lease")
    record(number, "valid" if is_valid else "lost" if is_lost else "suspended", held.fence, before)
    return not is_lost


def release(number, held):
    if look(number, held):
        record(number, "released", held.fence, time.monotonic())
    with contextlib.suppress(dlm.LockLost):  # ``look`` tells a loss from a suspension
        held.release()


class Application:
    def __init__(self, locks, shared, stopping):
        self.locks, self.shared, self.stopping = locks, shared, stopping
        self.host = socket.gethostname()
        self.election = locks.election("shop", identity=self.host)

    def run(self):
        threads = [threading.Thread(target=work) for work in (self.hold, self.take_orders, self.lead)]
        for thread in threads:
            thread.start()
        self.stopping.wait()
        self.election.stop()
        for thread in threads:
            thread.join()

    def hold(self):
        self.watch(OWN, self.locks.acquire(uses(self.host)[OWN].name))

    def lead(self):
        for term in self.election:
            self.watch(LEADER, term.held)

    def watch(self, number, held):
        while look(number, held) and not self.stopping.wait(SAMPLE_S):
            pass
        release(number, held)

    def take_orders(self):
        """A lost write or a second holder shows as a missing order, or as a number that is used twice."""
        with open("orders", "a", buffering=1) as confirmed:
            while not self.stopping.wait(PAUSE_S):
                held = self.locks.acquire("orders")
                look(ORDERS, held)
                number = self.shared.get("last", 0) + 1
                self.shared["last"] = number
                self.shared[f"order/{number}"] = self.host
                print(json.dumps([number, self.shared.generation]), file=confirmed)
                release(ORDERS, held)


def own_node(options):
    if not options.embedded:
        return contextlib.nullcontext(f"{options.dir}/vsyncd.sock")
    return vsync.Node(
        seeds=SEEDS,
        expect=EXPECT,
        remove_after=REMOVE_AFTER_S,
        leave_on_stop=True,
        state_dir=f"{options.dir}/state",
        socket=f"{options.dir}/vsyncd.sock",
        transport=vsync.TransportConfig(options.embedded),
    )


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("dir")
    parser.add_argument("--embedded", metavar="TRANSPORT")
    options, stopping = parser.parse_args(), threading.Event()
    logging.basicConfig(filename=f"{options.dir}/vsyncd.log", level="INFO", format="%(asctime)s %(message)s")
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    with (
        own_node(options) as node,
        dlm.connect(node, patience=math.inf) as locks,
        vsync.connect(node) as client,
        vsync.ReplicatedDict(client, DICTIONARY) as shared,
    ):
        Application(locks, shared, stopping).run()


if __name__ == "__main__":
    main()
