"""A program for a container: it holds one lock all the time, takes turns on another, and prints what it sees.

    python3 witness.py TRIAL NAME [PREFERRED_NODE] [--state]

With ``--state`` it also counts in a replicated dictionary.

All containers share the machine's monotonic clock, so the times of different witnesses can be compared.
"""

import contextlib
import json
import math
import os
import signal
import sys
import threading
import time

import dlm
import vsync


def report(event, **fields):
    line = json.dumps({"witness": sys.argv[2], "event": event, "time": time.monotonic(), **fields})
    os.write(1, f"{line}\n".encode())


def take_turns(locks):
    while True:
        # Another witness wants this lock, so a fault may take it away.
        with contextlib.suppress(dlm.LockLost), locks.lock(f"{sys.argv[1]}/turn") as held:
            begin = time.monotonic()
            time.sleep(0.2)
            end = time.monotonic()
            if held.valid:
                report("turn", begin=begin, end=end, fence=held.fence)
        time.sleep(0.1)


def hold(locks):
    with locks.lock(f"{sys.argv[1]}/{sys.argv[2]}") as held:
        while held.wait_valid():
            report("valid", fence=held.fence)
            for _ in range(10):
                time.sleep(0.1)
                if not held.valid:
                    report("suspended")
                    break


def count(url):
    """Each round has a new copy, so only the nodes can have kept the previous write."""
    name = sys.argv[2]
    while True:
        with (
            contextlib.suppress(vsync.NotConnected, TimeoutError),
            vsync.connect(url) as client,
            vsync.ReplicatedDict(client, name) as shared,
        ):
            report("read", value=(value := shared.get("count", 0, timeout=30)))
            shared.set("count", value + 1, timeout=30)
            report("written", value=value + 1)
        time.sleep(0.2)


def watch(work, argument):
    try:
        work(argument)
    finally:
        report("failed", work=work.__name__, error=repr(sys.exception()))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    url = os.environ["VSYNC_URL"]
    has_state = sys.argv[-1] == "--state" and sys.argv.pop()
    if sys.argv[3:]:
        url = url.replace("//", f"//{sys.argv[3]},") + "?order=listed"
    client = dlm.Client(url, patience=math.inf)
    for each in (take_turns, hold):
        threading.Thread(target=watch, args=(each, client)).start()
    if has_state:
        threading.Thread(target=watch, args=(count, url)).start()
    signal.pause()
