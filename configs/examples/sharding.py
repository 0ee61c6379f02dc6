"""Workers that divide shards among themselves. Run any number of them, with several times more shards than workers.

A process group tells them which workers are running, so each can compute which shards it should own. A lock on
each shard ensures that two workers never own it simultaneously, even while they disagree about the assignment.
The client has ``patience=0``, so that a worker continues to serve its shards while its daemon is down.
The group belongs to the first worker's user and group. For other users, pass ``permissions=0o666`` to ``join``.
"""

import hashlib
import signal
import threading
import time
import uuid
from contextlib import suppress

import dlm
import vsync

SHARDS = [f"shards/{number}" for number in range(32)]


class Worker:
    def __init__(self):
        self.id = uuid.uuid4().bytes
        self.assigned = set()  # the shards that this worker should own
        self.owned = {}  # the locks of the shards that it does own
        self.stopping = False

    def follow_group(self):
        while True:
            with suppress(vsync.NotConnected), vsync.connect() as client:
                for event in client.join("shard-workers", data=self.id):
                    if isinstance(event, vsync.View) and event.primary and not event.transitional:
                        self.assign([member.data for member in event.members])
            time.sleep(0.5)  # the daemon is restarting

    def assign(self, ids):
        def winner(shard):  # rendezvous hashing
            return min(ids, key=lambda each: hashlib.sha256(each + shard.encode()).digest())

        self.assigned = {shard for shard in SHARDS if winner(shard) == self.id}

    def rebalance(self, locks):
        for shard, held in list(self.owned.items()):
            if shard not in self.assigned or not held.valid:
                with suppress(dlm.LockLost):
                    self.owned.pop(shard).release()
        with suppress(dlm.NotConnected, dlm.LockLost, dlm.LockTimeout):  # retry in the next round
            for shard in self.assigned - self.owned.keys():
                if held := locks.try_lock(shard):
                    self.owned[shard] = held
                    print("own", shard, "with token", held.fence)

    def run(self, locks):
        threading.Thread(target=self.follow_group, daemon=True).start()
        while not self.stopping:
            self.rebalance(locks)
            for held in self.owned.values():
                if held.valid:
                    pass  # a piece of work on the shard held.name, with held.fence
            time.sleep(0.2)

    def stop(self, *_):
        self.stopping = True


worker = Worker()
signal.signal(signal.SIGTERM, worker.stop)
locks = dlm.Client(patience=0)  # runs until Ctrl-C
worker.run(locks)
