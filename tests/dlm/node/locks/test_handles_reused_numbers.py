"""A client of the socket protocol may use a handle number again as soon as it knows that its lock has ended.

The libraries never do, so here clients with three numbers end their locks in every way. What the table says about
a former lock must not reach the new one: whenever all is calm, the table has exactly what the clients believe.
"""

import random

import pytest

from dlm.protocol.modes import EX, NL, PR
from dlm.table.messages import key_of
from tests.dlm.bus import CLIENT, LEASE, MS, Bus
from tests.lab.locks.rules import contents_of

NODES, NUMBERS, NAMES = (1, 2, 3), (1, 2, 3), (b"x", b"y", b"z")


class Stage(Bus):
    def __init__(self, seed):
        self.mine = {}  # by node and number: the lockspace, the name and the request
        super().__init__()
        self.rng = random.Random(seed)

    def on_answer(self, node, session, rid, result):
        if not isinstance(result, dict):
            self.mine = {which: lock for which, lock in self.mine.items() if lock[2] != rid}

    def read_losses(self):
        for node in self.alive():
            for _, kind, data in node.pushes:
                if kind == "lost":
                    self.mine.pop((node.id, data["h"]), None)
            node.pushes.clear()

    def act(self):
        rng = self.rng
        node, h, space = rng.choice(NODES), rng.choice(NUMBERS), rng.choice(("web", "web", "default"))
        verb = rng.choices(("use", "space_create", "space_close", "space_release", "purge"), (20, 8, 2, 1, 1))[0]
        if verb == "use":
            self.use(node, h, space)
        elif verb == "purge":
            self.purge(node)
        elif verb == "space_close":
            self.mine = {which: lock for which, lock in self.mine.items() if (which[0], lock[0]) != (node, space)}
            self.call(node, verb, space=space)
        else:
            self.call(node, verb, space="web", **{"force": 2} if verb == "space_release" else {})

    def use(self, node, h, space):
        if (node, h) in self.mine:
            self.end(node, h)
        else:
            self.begin(node, h, space)

    def purge(self, node):
        self[node].service.request(1, 0, "purge", {"pid": self.rng.choice((0, CLIENT.pid))}, self.now)

    def begin(self, node, h, space):
        rng, name = self.rng, self.rng.choice(NAMES)
        self.mine[node, h] = space, name, self.rid + 1
        more = rng.choice(({}, {}, {"noqueue": True}, {"timeout_us": 3 * MS}, {"persistent": True}))
        self.call(node, "lock", h=h, space=space, name=name, mode=rng.choice((NL, PR, PR, EX)), **more)

    def end(self, node, h):
        if self.rng.random() < 0.3:
            self.call(node, "cancel", h=h)
        else:
            del self.mine[node, h]
            self.call(node, "unlock", h=h, forceunlock=True)

    def move_a_little(self):
        self.now += MS
        self.work()
        self.sequence(*self.rng.sample(NODES, self.rng.randint(1, 3)))
        self.deliver(*self.rng.sample(NODES, self.rng.randint(1, 3)), count=self.rng.randint(1, 6))

    def judge(self):
        self.advance(2 * LEASE)
        self.read_losses()
        found = {}
        for node in self.alive():
            for key in node.table.names:
                for lock in getattr(contents_of(node.table, key), "locks", {}).values():
                    if lock.key[0] == node.id and lock.orphan:
                        assert node.service.sessions.orphans.get(*lock.key[1:]), "no purge would find this orphan"
                    elif lock.key[0] == node.id:
                        found[node.id, lock.key[2]] = key, lock.mode >= NL
        believed = {which: (key_of(*lock[:2]), self.granted(lock[2])) for which, lock in self.mine.items()}
        assert found == believed


@pytest.mark.parametrize("seeds", [range(7), pytest.param(range(7, 150), marks=pytest.mark.long)], ids=str)
def test_the_table_has_what_clients_with_few_numbers_believe(seeds):
    for seed in seeds:
        print("seed", seed)
        stage = Stage(seed)
        for step in range(1, 201):
            stage.act()
            stage.read_losses()
            if stage.rng.random() < 0.3:
                stage.move_a_little()
                stage.read_losses()
            if not step % 50:
                stage.judge()
