"""A program with several replicated states: ``replica_program.py KIND URL KEY STATE...``.

It counts under its own key in each state. A state named ``busy…`` is written continuously, and the others only on
command. A state named ``…tally`` is a ``Replica`` in which a doubled write shows; the others are dictionaries.
Each line of the input names a method of ``Program``, and gets a line of JSON. It also runs with released libraries.
"""

import asyncio
import inspect
import json
import sys
import threading

import vsync

TIMEOUT_S = 60
PAUSE_S = 0.005
PERMISSIONS = 0o666  # a remote program is another user


class InLoop:
    """Makes the calls of an asyncio object in its event loop, for other threads."""

    def __init__(self, loop, target):
        self._loop, self._target = loop, target
        self.open()

    def __getattr__(self, name):
        found = getattr(self._target, name)
        if not inspect.iscoroutinefunction(found):
            return found
        return lambda *args, **more: asyncio.run_coroutine_threadsafe(found(*args, **more), self._loop).result()


def opener(kind, url):
    """Connect, and return a function that opens a replica by the name of its class."""
    if kind == "threads":
        client = vsync.connect(url)
        return lambda cls, name, **more: getattr(vsync, cls)(client, name, **more)
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    client = vsync.AsyncClient(url)
    InLoop(loop, client)
    return lambda cls, name, **more: InLoop(loop, getattr(vsync, f"Async{cls}")(client, name, **more))


class Dictionary:
    def __init__(self, open_replica, name):
        self.replica = open_replica("ReplicatedDict", name, permissions=PERMISSIONS)

    def increment(self, key, count):
        """Add one, and return whether the key had this count."""
        return self.replica.compare_and_set(key, count or vsync.MISSING, count + 1, timeout=TIMEOUT_S)

    def read(self):
        return self.replica.copy(timeout=TIMEOUT_S)


class Tally:
    def __init__(self, open_replica, name):
        self.counts = {}
        self.replica = open_replica(
            "Replica", name, apply=self.apply, save=self.save, load=self.load, permissions=PERMISSIONS
        )

    def apply(self, data):
        key = data.decode()
        self.counts[key] = self.counts.get(key, 0) + 1
        return self.counts[key]

    def save(self):
        return json.dumps(self.counts).encode()

    def load(self, data):
        self.counts = json.loads(data)

    def increment(self, key, count):
        return self.replica.write(key.encode(), TIMEOUT_S) == count + 1

    def read(self):
        self.replica.sync(TIMEOUT_S)
        return dict(self.counts)


class Program:
    def __init__(self, kind, url, key, *names):
        open_replica = opener(kind, url)
        self.key = key
        self.states = {
            name: (Tally if name.endswith("tally") else Dictionary)(open_replica, name) for name in names
        }
        self.confirmed = dict.fromkeys(names, 0)
        self.errors = []
        self.pausing = threading.Event()
        self.busy = [name for name in names if name.startswith("busy")]
        self.writers = [threading.Thread(target=self._keep_writing, args=[name], daemon=True) for name in self.busy]
        for writer in self.writers:
            writer.start()

    def _write(self, name):
        assert self.states[name].increment(self.key, self.confirmed[name]), "a write was lost or doubled"
        self.confirmed[name] += 1

    def _keep_writing(self, name):
        try:
            while not self.pausing.wait(PAUSE_S):
                self._write(name)
        except Exception as error:  # noqa: BLE001 - the test fails with it
            self.errors.append(f"{name}, after {self.confirmed[name]} writes: {error!r}")

    def counts(self):
        return dict(self.confirmed)

    def write_idle(self):
        for name in self.states.keys() - self.busy:
            self._write(name)

    def current(self):
        return all(state.replica.current for state in self.states.values())

    def pause(self):
        self.pausing.set()
        for writer in self.writers:
            writer.join()
        return self.counts()

    def read(self):
        return {name: [state.read(), state.replica.generation] for name, state in self.states.items()}

    def close(self):
        for state in self.states.values():
            state.replica.close()
        return {name: getattr(state.replica, "handed_over", None) for name, state in self.states.items()}


if __name__ == "__main__":
    program = Program(*sys.argv[1:])
    for line in sys.stdin:
        print(json.dumps([getattr(program, line.strip())(), program.errors]), flush=True)
