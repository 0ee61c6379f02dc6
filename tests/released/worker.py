"""A program of a user, for both releases: ``worker.py URL NAME``. It says what it sees, one JSON list a line.

It keeps a lock of its own, and takes turns with others at two more. Of each turn it tells from when until when it
certainly had the lock. When its daemon ends it waits for the next one.
"""

import json
import sys
import time

import dlm

url, me = sys.argv[1:]


def say(*what: object) -> None:
    print(json.dumps(what) + "\n", end="", flush=True)  # one write, because the log shares this file


while True:
    try:
        with dlm.connect(url, name=me) as locks, locks.lock(f"kept/{me}") as kept:
            plan = locks.acquire("plan", dlm.Mode.NL)
            say("begins", plan.fence)
            while not kept.lost.is_set():
                for name in ("one", "two"):
                    with locks.lock(name) as held:
                        since = time.monotonic_ns()
                        time.sleep(0.005)
                        until = time.monotonic_ns()
                        held.check()
                        say("turn", name, held.fence, since, until)
                time.sleep(0.02)
    except dlm.DLMError as error:
        say("loses", repr(error))
    time.sleep(0.1)
