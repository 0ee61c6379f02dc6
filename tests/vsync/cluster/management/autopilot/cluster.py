"""A node list and its key store, changed by the rules of autopilot."""

from dataclasses import replace

from vsync.cluster.keystore.autopilot import Autopilot, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.autopilot import duties, rules
from vsync.cluster.management.own_node import Standing
from vsync.quorum.node_changes import Change, Situation, changed
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.node_list import NodeList, Peer
from vsync.types.settings import Settings

SECRET, OTHER_SECRET = ClusterKey.generate(), ClusterKey.generate()
AFTER_MS = 5_000
NO_NODE = Identity(0, 0)


def address(number):
    return f"10.0.0.{number}:7410"


class Cluster:
    """A node list and its key store. A draft takes effect immediately, if ``node_changes`` allows it."""

    def __init__(self, nodes=3, expect=3, remove_after_ms=AFTER_MS, voters=0):
        peers = [Peer(node, f"n{node}", (address(node),)) for node in range(1, nodes + 1)]
        self.node_list = replace(NodeList.of_file(peers).agreed(), settings=Settings())
        autopilot = Autopilot(SECRET, expect, remove_after_ms, voters=voters)
        self.store = KeyStore(1, b"cluster", Keys(ClusterKey.generate()), "", autopilot=autopilot)
        self.processes = dict.fromkeys(self.node_list.nodes, 1)
        self.absences = rules.Absences()
        self.primary, self.overridden, self.now = True, False, 0
        self.stopping = ()

    @property
    def standing(self):
        present, processes = tuple(self.processes), tuple(self.processes.items())
        more = 1, self.overridden, processes, (), self.stopping
        return Standing("1", self.primary, "", present, self.node_list, True, False, *more)

    @property
    def votes(self):
        return self.node_list.votes

    def apply(self, draft):
        if draft is not None:
            self.store = draft.store
            change = draft.beside or Change("key_store", 0)
            lone = self.node_list.settings.quorum.auto_tie_breaker
            self.node_list = changed(self.node_list, change, Situation(tuple(self.processes), lone=lone))
        return draft

    def wait(self, ms):
        self.absences.observe(self.node_list, self.processes, self.primary, self.now)
        self.now += ms

    def lose(self, *nodes):
        for node in nodes:
            del self.processes[node]

    def verdict(self, was, host=b"host"):
        return rules.verdict(self.node_list, self.store, host, was)

    def enter(self, at, was=NO_NODE, host=b"host", name="new", **other):
        request = {"host": host, "was": was, "name": name, "addresses": (address(at),), "cluster": b"cluster"}
        return self.apply(rules.enter(self.standing, self.store, "c", request | other, self.now / 1000))

    def join(self, node, **other):
        """A new host becomes a member, with the next id."""
        self.enter(at=node, host=bytes([node]), **other)
        self.processes[node] = 1

    def identity(self, node):
        return Identity(node, self.node_list.added_in(node))

    def announce(self, node):
        return self.apply(rules.announce_stop(self.standing, self.store, node))

    def resign(self, node):
        while self.apply(rules.resign(self.standing, self.store, node)):
            pass
        return rules.has_resigned(self.standing, self.store, node)

    def stop(self, node):
        """A member stops gracefully, and stays in the cluster."""
        self.apply(rules.announce_stop(self.standing, self.store, node, leaves=False))
        while self.apply(rules.keep_quorum(self.standing, self.store, node)):
            pass
        self.lose(node)

    @property
    def has_quorum(self):
        return 2 * sum(self.votes[node] for node in self.processes) > sum(self.votes.values())

    def settle(self):
        """Give the due votes and do the duties, as the follower does. Return the votes after each change."""
        history = []
        while self.step():
            history.append(self.votes)
            assert len(history) < 20
        return history

    def step(self):
        self.store = self.store.updated(self.node_list)
        vote = duties.next_change(self.standing, self.store, self.absences, self.now)
        return self.apply(vote or rules.next_duty(self.standing, self.store, self.absences, self.now))
