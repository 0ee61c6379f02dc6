"""Starts witnesses on a platform, and judges what they report."""

import contextlib
import itertools
import json
import secrets
import time
from pathlib import Path

from tests.platforms.rig import eventually

PROGRAM = Path(__file__).with_name("witness.py").read_text()


def faults(events, may_suspend):
    """Return each broken promise in the events of all witnesses of one trial."""
    found = [("failed", each) for each in events if each["event"] == "failed"]
    found += [("suspended", each) for each in events if each["event"] == "suspended" and not may_suspend]
    turns = sorted((each for each in events if each["event"] == "turn"), key=lambda each: each["begin"])
    for earlier, later in itertools.pairwise(turns):
        if later["begin"] < earlier["end"]:
            found.append(("overlap", earlier, later))
        if later["fence"] <= earlier["fence"]:
            found.append(("falling fence", earlier, later))
    confirmed = {}  # by witness, whose events are in the order of their times
    for each in events:
        if each["event"] == "read" and each["value"] < confirmed.get(each["witness"], 0):
            found.append(("lost write", each))
        if each["event"] in ("read", "written"):
            confirmed[each["witness"]] = each["value"]
    return found


class Witnesses:
    def __init__(self, platform, may_suspend, victim, with_state):
        self._platform, self._may_suspend = platform, may_suspend
        self._work = ("turn", "valid", *["read", "written"] * with_state)
        trial = f"witness-{secrets.token_hex(3)}"
        self.names = [f"{trial}-{each}" for each in "ab"]
        for name, preferred in zip(self.names, ([victim] if victim else [], []), strict=True):
            platform.start_program(
                name, "python3", "-c", PROGRAM, trial, name, *preferred, *["--state"] * with_state
            )

    def events(self):
        """Return all events so far. Fail if they show a fault."""
        lines = [line for name in self.names for line in self._platform.output(name).splitlines()]
        events = [json.loads(line) for line in lines if line.startswith('{"witness"') and line.endswith("}")]
        assert not faults(events, self._may_suspend)
        return events

    def _wait_for(self, kinds, since, what):
        def have_reported():
            seen = {(each["witness"], each["event"]) for each in self.events() if each["time"] > since}
            return seen >= set(itertools.product(self.names, kinds))

        eventually(have_reported, what)

    def wait_for_work(self):
        """Wait until each witness has had another turn, and has done its other work again. This finds hangs."""
        self._wait_for(self._work, time.monotonic(), "the work of the witnesses")

    def wait_for_suspension(self):
        self._wait_for(("suspended",), 0, "the suspension of the witnesses")

    def summary(self):
        events = self.events()
        turns = sorted(each["time"] for each in events if each["event"] == "turn")
        gap = max(later - earlier for earlier, later in itertools.pairwise(turns))
        suspensions = sum(each["event"] == "suspended" for each in events)
        writes = sum(each["event"] == "written" for each in events)
        return f"{len(turns)} turns, the longest gap {gap:.1f} s, {suspensions} suspensions, {writes} writes"


@contextlib.contextmanager
def witnessed(platform, may_suspend=False, victim=None, with_state=False):
    """Two programs use locks before, during and after the block. Neither may lose its permanent lock.

    ``victim`` is the host name of the node that the block disturbs. One of the programs connects to it.
    ``with_state``: each program also writes to a replicated dictionary, which must lose nothing.
    """
    witnesses = Witnesses(platform, may_suspend, victim, with_state)
    try:
        witnesses.wait_for_work()
        yield witnesses
        witnesses.wait_for_work()
        print("witnesses:", witnesses.summary())
    except BaseException:
        for name in witnesses.names:
            print(f"--- {name}\n{platform.output(name)[-2000:]}")
        raise
    finally:
        platform.remove_programs(*witnesses.names)
