"""A program that writes until a signal kills it: ``counting_program.py KIND TARGET KEY``. It has no handler.

``TARGET`` is a URL, or ``NODE@CONFIG`` for an embedded node. The program counts under its own key in a dictionary,
and in a ``Replica`` in which a doubled write shows. Its output is a line of JSON for each of these events:

    ["ready", state, generation, counts]    ["confirmed", state, count]    ["lost", state]
"""

import asyncio
import contextlib
import json
import logging
import os
import sys
import threading
import time

import vsync

TIMEOUT_S = 1
PAUSE_S = 0.005
TRANSIENT = (TimeoutError, vsync.NotConnected, vsync.ResultLost)


def tell(*event):
    os.write(1, json.dumps(event).encode() + b"\n")


class Tally:
    """Counts the writes of each key."""

    def __init__(self):
        self.counts = {}
        self.functions = {"apply": self.apply, "save": self.save, "load": self.load}

    def apply(self, data):
        self.counts[data.decode()] = self.counts.get(data.decode(), 0) + 1
        return self.counts[data.decode()]

    def save(self):
        return json.dumps(self.counts).encode()

    def load(self, data):
        self.counts = json.loads(data)


class Writer:
    """The calls for one state. With threads, ``wait`` is given results; with asyncio, it is given coroutines."""

    def __init__(self, replica, name, key, wait, tally=None):
        self.replica, self.name, self.key, self.wait, self.tally = replica, name, key, wait, tally

    async def read(self):
        if self.tally is None:
            return await self.wait(self.replica.copy(timeout=TIMEOUT_S))
        await self.wait(self.replica.sync(TIMEOUT_S))
        return dict(self.tally.counts)

    async def increment(self, count):
        if self.tally is not None:
            return await self.wait(self.replica.write(self.key.encode(), TIMEOUT_S))
        await self.wait(self.replica.set(self.key, count + 1, timeout=TIMEOUT_S))
        return count + 1

    async def run(self, sleep):
        count = None
        while True:
            try:
                if count is None:
                    counts = await self.read()
                    tell("ready", self.name, self.replica.generation, counts)
                    count = counts.get(self.key, 0)
                count = await self.increment(count)
                tell("confirmed", self.name, count)
            except TRANSIENT:
                pass
            except vsync.StateLost:
                tell("lost", self.name)
                return
            await self.wait(sleep(PAUSE_S))


async def immediate(result):
    return result


def with_threads(source, key):
    tally = Tally()
    with (
        contextlib.nullcontext(source) if isinstance(source, vsync.Node) else vsync.connect(source) as client,
        vsync.ReplicatedDict(client, "dict") as shared,
        vsync.Replica(client, "tally", **tally.functions) as replica,
    ):
        for writer in (Writer(shared, "dict", key, immediate), Writer(replica, "tally", key, immediate, tally)):
            threading.Thread(target=asyncio.run, args=[writer.run(time.sleep)], daemon=True).start()
        threading.Event().wait()


async def with_asyncio(source, key):
    tally = Tally()
    async with (
        vsync.AsyncClient(source) as client,
        vsync.AsyncReplicatedDict(client, "dict") as shared,
        vsync.AsyncReplica(client, "tally", **tally.functions) as replica,
    ):
        writers = (
            Writer(shared, "dict", key, lambda call: call),
            Writer(replica, "tally", key, lambda call: call, tally),
        )
        await asyncio.gather(*(writer.run(asyncio.sleep) for writer in writers))


def main(kind, target, key):
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {key} %(message)s")
    name, _, config = target.partition("@")
    is_embedded = config.endswith(".toml")
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(vsync.Node(name, config, state_dir=f"{name}.state")) if is_embedded else target
        with_threads(source, key) if kind == "threads" else asyncio.run(with_asyncio(source, key))


if __name__ == "__main__":
    main(*sys.argv[1:])
