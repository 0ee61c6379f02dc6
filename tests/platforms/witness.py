"""A program for a container: it holds one lock all the time, takes turns on another, and prints what it sees.

    python3 witness.py TRIAL NAME [PREFERRED_NODE]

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


def watch(work, locks):
    try:
        work(locks)
    finally:
        report("failed", work=work.__name__, error=repr(sys.exception()))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    url = os.environ["VSYNC_URL"]
    if sys.argv[3:]:
        url = url.replace("//", f"//{sys.argv[3]},") + "?order=listed"
    client = dlm.Client(url, patience=math.inf)
    for each in (take_turns, hold):
        threading.Thread(target=watch, args=(each, client)).start()
    signal.pause()
