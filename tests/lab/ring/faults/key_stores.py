"""A cluster is adopted while everything breaks. Then its key store changes, and hosts join it or replace others.

This plug-in stands for the threads of ``vsync.cluster.management``, and decides by their pure parts: ``admit`` and
``next_vote``. Any node in a primary view may make a draft. Its members store that at once, but the command comes
later, so it may meet another view or another command. Keys are not used, and nothing is fetched.

The verbs of ``MANAGEMENT_VERBS`` need those threads. A simulated node must refuse them.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random
from typing import Any

from tests.lab.ring.faults.key_store_rules import KeyStoreRules
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.options import Options
from tests.lab.ring.simulator.plugin import Plugin
from vsync.cluster.keystore.contents import Invited, KeyStore
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.invited_hosts import admit
from vsync.cluster.management.own_node import Standing
from vsync.errors import RequestFailed
from vsync.quorum.due_votes import next_vote, still_due
from vsync.quorum.node_changes import Change
from vsync.services.status import MANAGEMENT_VERBS
from vsync.testing.evs_views import Violation
from vsync.transport.cluster_key import KEY_BYTES, ClusterKey, Keys
from vsync.types.node_list import ADOPTING, NodeList

FIRST_RID = 1 << 21
SPARE = 3  #: nodes more than at the beginning, at most


def managed(options: Options) -> Options:
    """Return these options for a managed cluster.

    Its nodes change by invitation, all are upgraded, and none starts with an empty or a foreign disk.
    """
    interval = options.timing.token // Random(f"options/key_store/{options.seed}").choice([1, 3, 8])
    return replace(options, key_store_interval=interval, nodes_interval=0, upgrade=0, lost_disk=0.0, foreign=0)


class KeyStores(Plugin):
    """Draws a command every ``interval`` µs on average until the faults end; 0: a test gives the commands."""

    def __init__(self, seed: int, interval: int = 0) -> None:
        self.answers: Counter[tuple[str, str]] = Counter()  #: by what was asked, and ``ok`` or the refusal's code
        self.rules = KeyStoreRules()
        self._rng = Random(f"key_stores/{seed}")
        self._interval = interval
        self._active = True
        self._asked: dict[int, str] = {}  # by request id
        self._stores: dict[bytes, KeyStore] = {}  # by digest
        self._unsent = 0  # drafts whose commands are still to come
        self._added: dict[int, int | None] = {}  # by node: ``NodeList.added_in`` of its present host
        self._to_replace: dict[int, int | None] = {}  # the same for the last host whose replacement was proposed

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self._most = len(cluster.nodes) + SPARE
        self._added = dict.fromkeys(cluster.nodes, 0)
        cluster.trace.attach(self.rules)
        cluster.checkers.quorum.on_primary.append(self.rules.in_force)
        if self._interval:
            cluster.scheduler.sometime(self._rng, self._interval, self._act)
        cluster.scheduler.after(cluster.options.timing.join, self._follow)

    def settle(self, cluster: SimCluster) -> None:
        self._active = False

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        if session == SESSION and rid in self._asked:
            self.answers[self._asked[rid], "ok" if ok else data["code"]] += 1
            if ok and self._asked[rid] in MANAGEMENT_VERBS:
                raise Violation("CHAIN-C8", f"node {node.id} has no key store, and takes {self._asked[rid]}")

    def disorder(self) -> str:
        """Return what is missing until all nodes are members, and no command or vote is to come; else empty."""
        node_list = self.cluster.checkers.quorum.node_list
        if node_list is None or self._unsent:
            return "a draft waits" if node_list else "no view is primary"
        for peer in node_list.peers:
            node = self.cluster.nodes.get(peer.node)
            standing = node and _standing(node)
            if not node or not standing or self._added[node.id] != node_list.added_in(node.id):
                return f"node {peer.node} is in no primary view"
            if standing.absent or standing.changing or standing.node_list != node_list:
                return f"node {node.id} has another view than the last"
            if node.core.nodes.status()["under_way"] or self._vote(standing):
                return f"a command or a vote waits at node {node.id}"
        return ""

    def finish(self, cluster: SimCluster) -> None:
        """Three nodes or more end with one vote each, unless they began otherwise or may break ties."""
        node_list, options = cluster.checkers.quorum.node_list, cluster.options
        usual = set(options.votes) <= {1} and not options.quorum.auto_tie_breaker and not options.settings_interval
        if usual and node_list and len(node_list.peers) >= 3 and set(node_list.votes.values()) != {1}:
            raise Violation("CHAIN-C8", f"all nodes are members, and their votes stay {node_list.votes}")

    # -- commands ----------------------------------------------------------------------------

    def change(self, node: SimNode) -> None:
        """Take the next step of the adoption. After the last one, change the key store alone."""
        if (standing := _standing(node)) is None:
            return
        former = standing.node_list.key_store
        if not former:
            self._name_in_list(node, standing, ADOPTING, None)
        else:
            first = KeyStore(0, b"", Keys(ClusterKey(bytes(KEY_BYTES))), "")
            self._propose(node, standing, Draft(self._stores.get(former, first)))

    def join(self, node: SimNode, replaces: int = 0) -> None:
        """A host shows an invitation at this node. It starts when a primary view has it in the node list."""
        standing = _standing(node)
        if standing is None or not standing.node_list.is_managed:
            return
        store = replace(self._stores[standing.node_list.key_store], invitations=(Invited(b"", 1, replaces),))
        new = replaces or max(standing.node_list.nodes) + 1
        host = {"number": b"", "host": b"", "was": 0, "cluster": b""}
        host_at = {**host, "name": f"n{new}", "addresses": [f"127.0.0.1:{7000 + new}"]}
        try:
            draft = admit(standing, store, "sim", host_at, 0)
        except RequestFailed as error:
            self.answers["admit", error.code] += 1
        else:
            assert draft is not None
            if replaces:
                self._to_replace[replaces] = standing.node_list.added_in(replaces)
            self._propose(node, standing, draft)

    def _act(self) -> None:
        if not self._active:
            return
        rng = self._rng
        self.cluster.scheduler.sometime(rng, self._interval, self._act)
        node = rng.choice(list(self.cluster.nodes.values()))
        standing, kind = _standing(node), rng.choice(["change", "join", "join", "replace", "replace", "verb"])
        if kind == "verb":
            verb = rng.choice(MANAGEMENT_VERBS)
            self._ask(node, verb, "node", verb, {})
        elif standing is None:
            return
        elif kind == "change" or not standing.node_list.is_managed:
            self.change(node)
        elif kind == "replace":
            self.join(node, rng.choice(standing.absent or standing.members).node)
        elif len(standing.node_list.peers) < self._most:
            self.join(node)

    def _propose(self, node: SimNode, standing: Standing, draft: Draft) -> None:
        """Each draft has a serial of its own, so its digest says from which key store it was made."""
        store = replace(draft.store, serial=len(self._stores) + 1)
        if draft.beside is None:
            store = replace(store, due=still_due(standing.node_list, store.due))
        self._stores[store.digest] = store
        self._name_in_list(node, standing, store.digest, draft.beside)

    def _name_in_list(self, node: SimNode, standing: Standing, digest: bytes, beside: Change | None) -> None:
        self.rules.proposed(standing.node_list.key_store, digest, standing.present)
        args = {
            "after": standing.node_list.digest, "digest": digest, "stored_at": list(standing.present),
            "beside": beside and list(beside.row),
        }  # fmt: skip
        what = beside.kind if beside else "adopting" if digest == ADOPTING else "alone"
        timing = self.cluster.options.timing
        longest = self._rng.choice([timing.join, timing.join, 2 * timing.token]) if self._interval else 1
        self._unsent += 1
        self.cluster.scheduler.after(self._rng.randrange(longest), self._send, node, node.stops, what, args)

    def _send(self, node: SimNode, stops: int, what: str, args: dict[str, Any]) -> None:
        self._unsent -= 1
        if node.stops == stops:
            self.cluster.disturbed()
            self._ask(node, what, "nodes", "key_store", args)

    def _ask(self, node: SimNode, what: str, service: str, verb: str, args: dict[str, Any]) -> None:
        rid = FIRST_RID + len(self._asked)
        self._asked[rid] = what
        node.request(SESSION, rid, service, verb, args)

    # -- what happens without a command ------------------------------------------------------

    def _follow(self) -> None:
        """Hosts that were admitted start. The first member of a view in which all are at rest gives a vote."""
        cluster = self.cluster
        cluster.scheduler.after(cluster.options.timing.join, self._follow)
        if (node_list := cluster.checkers.quorum.node_list) is not None:
            self._start_hosts(node_list)
        for node in cluster.nodes.values():
            standing = _standing(node)
            if standing and node.id == min(standing.present) and (draft := self._vote(standing)):
                members = [_standing(cluster[each]) for each in standing.present]
                if all(each and each.view == standing.view and not each.changing for each in members):
                    self._propose(node, standing, draft)
            elif standing and node.id == min(standing.present) and (lost := self._lost_replacement(standing)):
                self.join(node, lost)

    def _lost_replacement(self, standing: Standing) -> int:
        """Return a node whose successor has to repeat its join after the faults; 0 if there is none.

        The old machine has heard of the change and stays out for good, but the change has never come into force.
        """
        if self._active or self._unsent or standing.changing:
            return 0
        for peer in standing.absent:
            old = self.cluster.nodes.get(peer.node)
            is_still_listed = (peer.node, standing.node_list.added_in(peer.node)) in self._to_replace.items()
            if is_still_listed and old is not None and old.up and old.core.nodes.status()["replaced"]:
                return peer.node
        return 0

    def _vote(self, standing: Standing) -> Draft | None:
        store = self._stores.get(standing.node_list.key_store)
        step = store and next_vote(standing.node_list, store.due, standing.present, standing.present)
        return Draft(replace(store, due=step[1]), step[0]) if store and step else None

    def _start_hosts(self, node_list: NodeList) -> None:
        """The list at its join stands for the file of a host. One that is replaced may run until then."""
        for peer, added in zip(node_list.peers, node_list.added, strict=True):
            if self._added.get(peer.node) == added:
                continue
            self._added[peer.node] = added
            if (former := self.cluster.nodes.get(peer.node)) is not None:
                former.crash()
                former.lose_disk()
            host = self.cluster.enlist(peer, node_list.peers, former)
            host.config = replace(host.config, _admitted_in=added)
            if node_list.files is not None:
                host.config = host.config._with_settings(node_list.files)
            self.cluster.scheduler.after(self._rng.randrange(self.cluster.options.timing.consensus), host.start)


def _standing(node: SimNode) -> Standing | None:
    """Return what the threads of a node would see, if it runs and its view is primary."""
    view = node.view
    if view is None or not view.primary or node.paused:
        return None
    return Standing(str(view.id), True, "", view.nodes, node.core.node_list, True, node.state != "operational")
