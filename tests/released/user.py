"""A program that uses every feature of the locks and the groups, with either library: ``user.py URL NAME PARTIES``.

``PARTIES`` copies run together. Each holds its locks, a permit and a term for as long as it lives. A line of the
input is a call of a method of ``User`` in JSON, and gets its result as a line.
"""

import json
import math
import sys
import threading
import time

import dlm
import vsync

SPACE = "upgrade"
LIMIT_S = 90
HOLD_S = 600
KEPT, ORDINARY = 200, 20
DAY_S = 86_400


class User:
    def __init__(self, url, name, parties):
        self.url, self.name, self.parties = url, name, int(parties)
        self.locks = locks = dlm.Client(url, space=SPACE, create=False, name=name, patience=math.inf)
        self.held = [locks.acquire(f"held/{name}/{n}", keep=True, timeout=LIMIT_S) for n in range(KEPT)]
        self.held += [locks.acquire(f"held/{name}/ordinary/{n}", timeout=LIMIT_S) for n in range(ORDINARY)]
        self.limited = locks.acquire(f"held/{name}/limited", max_hold=HOLD_S, timeout=LIMIT_S)
        self.held.append(self.limited)
        self.permit = locks.semaphore("permits", self.parties).acquire(timeout=LIMIT_S)
        self.term = locks.election(f"leader/{name}", identity=name).campaign(timeout=LIMIT_S)
        self.anchor = locks.acquire("turn", dlm.Mode.NL, timeout=LIMIT_S)  # or the value block would vanish
        self.turns, self.is_finished = [], threading.Event()
        self.worker = threading.Thread(target=self._take_turns, daemon=True)
        self.worker.start()

    def _take_turns(self):
        """Compete with the others, also while nodes restart. The value block counts the turns of all."""
        while not self.is_finished.wait(0.05):
            with self.locks.lock("turn") as held:
                assert held.wait_valid(LIMIT_S)
                assert held.value_valid
                held.value = b"%d" % (number := int(held.value or 0) + 1)
                self.turns.append((number, held.fence))

    def grants(self):
        fences = {held.name.decode(): held.fence for held in self.held}
        return {
            "version": vsync.__version__,
            "locks": fences,
            "permit": self.permit.number,
            "term": self.term.fence,
        }

    def step(self, number):
        """Use everything once. All copies do this simultaneously."""
        assert all(each.wait_valid(LIMIT_S) for each in (*self.held, self.permit, self.term))
        self.limited.renew()
        turns, deadline = len(self.turns), time.monotonic() + LIMIT_S
        while len(self.turns) < turns + 2:
            assert self.worker.is_alive()
            assert time.monotonic() < deadline, "no turn"
            time.sleep(0.02)
        with self.locks.barrier("barrier", self.parties, timeout=LIMIT_S) as passage:
            seat = passage.number
        assert self.locks.semaphore("permits", self.parties).try_acquire() is None
        with self.locks.semaphore("single", 1, timeout=LIMIT_S) as permit:
            single = permit.fence
        runs = [self._runs_job(day) for day in (max(number - 1, 0), number)]
        count = self.locks.counter("counter").add(timeout=LIMIT_S)
        return {"seat": seat, "single": single, "runs": sum(runs), "count": count, "heard": self._talk(number)}

    def _runs_job(self, day):
        return self.locks.once_per("job", DAY_S, id, clock=lambda: day * DAY_S, timeout=LIMIT_S)

    def _talk(self, number):
        """Return the messages of all copies, in the order of their delivery."""
        heard, has_sent = [], False
        with vsync.connect(self.url) as client, client.join(f"talk-{number}", permissions=0o666) as group:
            while len(heard) < self.parties:
                event = group.receive(LIMIT_S)
                if isinstance(event, vsync.Message):
                    heard.append(event.data.decode())
                elif len(event.members) == self.parties and not has_sent:
                    group.send(self.name.encode(), order="safe", wait=True)
                    has_sent = True
        return heard

    def finish(self):
        assert self.worker.is_alive()
        self.is_finished.set()
        self.worker.join()
        assert not any(each.lost.is_set() for each in (*self.held, self.permit, self.term))
        return self.turns


if __name__ == "__main__":
    user = User(*sys.argv[1:])
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        print(json.dumps(getattr(user, method)(*arguments)), flush=True)
