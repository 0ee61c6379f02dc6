"""Operators and other users, who act on a cluster while its clients hold locks.

They use raw sessions. ANSWER holds for them, too: each request gets one reply.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any

from dlm.protocol.modes import NL
from tests.lab.locks.simulated_clients import split_name
from tests.lab.locks.swarm.odd_requests import draw_request
from tests.lab.ring.frame_faults import MESSAGE_FRAMES, TYPE_AT
from tests.lab.ring.simulator.host import SESSION, SimNode
from vsync.service import Credentials
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.locks.swarm.plugin import SwarmPlugin


FIRST_SESSION = 500_000
_USERS = (0, 1001, 1002)
_LOOKS = (
    "ls", "ls_fresh", "find", "show", "show_fresh", "why", "why", "why", "waits", "waits", "history", "held_at",
    "summary", "waiting", "stats", "space_ls", "failures", "recoveries", "recover_watch", "fences",
)  # fmt: skip
_AFTER_FAILURE = ("tighten", "tighten", "tighten", "release", "release", "force", "loosen", "look", "fence")
_MAY_WAIT = frozenset({"lock", "lock_all", "convert"})  # for locks that these sessions never release


@dataclass(slots=True)
class _Session:
    node: SimNode
    incarnation: int
    number: int
    rid: int = 0
    pending: dict[int, tuple[str, str]] = field(default_factory=dict)  #: verb and lockspace, by request

    @property
    def connected(self) -> bool:
        return self.node.up and self.node.incarnation == self.incarnation


class Operators:
    """Does the acts of the plan, one after the other, until ``settle``."""

    def __init__(self, swarm: SwarmPlugin, rng: Random) -> None:
        self._swarm, self._plan, self._rng = swarm, swarm.plan, rng
        self._cluster, self._scheduler = swarm.cluster, swarm.cluster.scheduler
        self._token = swarm.plan.ring.timing.token
        self._sessions: dict[int, _Session] = {}
        self._present: dict[tuple[int, int], _Session] = {}  # by node and user
        self._troubled_until = 0
        self._released_at, self._taken_over_at = -self._token, -4 * self._token
        self._over = False
        if self._plan.acts:
            self._scheduler.at(self._plan.start + self._token // 2, self._act)
            if self._plan.opts_in:
                self._scheduler.at(self._plan.start + self._token // 3, self._switch_answer)

    def _act(self) -> None:
        """Do one act. Its name is that of a method: ``"crash"`` is ``_crash``."""
        if self._over:
            return
        rng, swarm = self._rng, self._swarm
        acts = self._plan.focus if self._plan.focus and rng.random() < 0.5 else self._plan.acts
        act, space = rng.choice(acts), rng.choice(self._plan.spaces)
        clients = [client for client in swarm.clients if client.connected and not client.stopped]
        if clients:
            client = rng.choice(clients)
            if act in ("close", "purge", "burst"):
                getattr(swarm.model, act)(client, space)
            elif act != "tighten" or rng.random() < 0.4:  # it matters most after a failure
                getattr(self, "_" + act)(client.node, space)
        self._scheduler.sometime(rng, self._plan.acting, self._act)

    def members_changed(self, node: SimNode) -> None:
        """A node has lost a member. Its grants wait now, and an operator changes a lockspace or asks why."""
        acts = [act for act in _AFTER_FAILURE if act in self._plan.acts]
        acts += [act for act in self._plan.focus if act in acts] * 4
        if acts and not self._over and node.up and self._scheduler.now > self._plan.start:
            getattr(self, "_" + self._rng.choice(acts))(node, self._rng.choice(self._plan.spaces))
        self._follow_up(node, "", self._rng.choice(self._plan.spaces))

    # -- sessions

    def _ask(self, node: SimNode, verb: str, args: dict[str, Any], uid: int = 0) -> None:
        if not node.up:
            return
        session = self._present.get((node.id, uid))
        if session is None or not session.connected:
            number = FIRST_SESSION + len(self._sessions)
            session = _Session(node, node.incarnation, number)
            self._present[node.id, uid] = self._sessions[number] = session
            node.admit(number, Credentials(number, uid, uid, "operator"))
        session.rid += 1
        session.pending[session.rid] = verb, str(args.get("space"))
        node.request(session.number, session.rid, "dlm", verb, args)

    def _hang_up(self, node: SimNode, uid: int) -> None:
        session = self._present.pop((node.id, uid), None)
        if session is not None and session.connected:
            node.close_session(session.number)

    def reply(self, number: int, rid: int, ok: bool) -> None:
        """Read a reply, if it is for one of these sessions. Raises ``Violation``."""
        session = self._sessions.get(number)
        if session is None:
            return
        if rid not in session.pending:
            raise Violation("ANSWER", f"node {session.node.id} session {number}: request {rid} is answered twice")
        verb, space = session.pending.pop(rid)
        if ok and verb in ("space_set", "space_release"):
            self._scheduler.after(1, self._follow_up, session.node, verb, space)

    def _follow_up(self, node: SimNode, verb: str, space: str) -> None:
        model, released = self._swarm.model, verb == "space_release"
        if released:
            self._released_at = self._scheduler.now
            model.avoided.discard(space)
        for client in [client for client in self._swarm.clients if released or client.node is node]:
            if released:
                client.spaces -= {space} - {"default"}
            model.follow_up(client, space)

    def settle(self) -> None:
        """Start nothing new, and end all drains."""
        self._over, self._cluster.network.drop = True, None
        self._scheduler.after(1, self._wind_up)

    def _wind_up(self) -> None:
        for node in self._cluster.nodes.values():
            if node.up and self._swarm.lockers[node.id].stop.drained_by:
                self._ask(node, "drain", {"on": False})
        for session_key, session in list(self._present.items()):
            if all(verb in _MAY_WAIT for verb, _ in session.pending.values()):
                self._hang_up(session.node, session_key[1])
        self._scheduler.after(self._token // 4, self._wind_up)

    def unsettled(self) -> str:
        """Return which request has no reply yet; else empty."""
        for session in self._present.values():
            if session.connected:
                return f"node {session.node.id}: an operator waits for {sorted(session.pending.values())}"
        return ""

    # -- lockspaces

    def _change(self, node: SimNode, verb: str, args: dict[str, Any]) -> None:
        """Change a lockspace. At times the messages of this node or of another are lost from now on."""
        rng, now = self._rng, self._scheduler.now
        trouble = self._plan.trouble / (1 if args.get("answer") == "delivery" else 3)
        if now >= self._troubled_until and node.up and rng.random() < trouble:
            self._troubled_until = now + 3 * self._token
            victim = node if rng.random() < 0.8 else rng.choice(list(self._cluster.nodes.values()))
            self._cluster.disturbed()
            self._cluster.network.drop = lambda src, dst, frame: (
                src == victim.id and frame[TYPE_AT] in MESSAGE_FRAMES
            )
            self._scheduler.after(rng.randint(self._token // 8, self._token // 2), self._fail, victim)
        self._ask(node, verb, args)

    def _fail(self, node: SimNode) -> None:
        """Cut a node off, or kill it so that the others notice it at once, while its leases still run."""
        cluster = self._cluster
        cluster.network.drop = None
        if self._over:
            return
        if self._rng.random() < 0.2:
            cluster.partition({node.id}, set(cluster.nodes) - {node.id})
            self._scheduler.after(3 * self._token, cluster.heal)
            return
        node.crash()
        self._scheduler.after(self._rng.randint(1, 3 * self._token), node.start)
        for other in cluster.nodes.values():
            if other.up:
                other.peer_gone(node.id)

    def _release(self, node: SimNode, space: str) -> None:
        space = self._releasable(space)
        if self._scheduler.now < self._released_at + self._token and self._rng.random() < 0.8:
            return  # a release makes the deferred changes of the last one
        if space != "default" and self._rng.random() < 0.7:  # else it is seldom empty
            self._swarm.model.avoided.add(space)
            self._scheduler.after(self._token // 2, self._swarm.model.avoided.discard, space)
            for client in [client for client in self._swarm.clients if client.connected and not client.stopped]:
                self._swarm.model.close(client, space)
            self._scheduler.after(self._token // 5, self._release_now, node, space)
        else:
            self._release_now(node, space)

    def _releasable(self, space: str) -> str:
        return self._plan.spaces[-1] if space == "default" else space

    def _release_now(self, node: SimNode, space: str) -> None:
        if not self._over:
            self._change(node, "space_release", {"space": space})

    def _force(self, node: SimNode, space: str) -> None:
        args = {"space": self._releasable(space), "force": self._rng.choice([1, 2, 2, 2])}
        self._change(node, "space_release", args)

    def _take_over(self, node: SimNode, space: str) -> None:
        """Force the release of a lockspace that has holders, and start clients that want their names.

        Often another node misses the release, because it is just being restarted.
        """
        rng, now = self._rng, self._scheduler.now
        holding = {each.node for each in self._swarm.relied_on() if split_name(each.name)[0] == space}
        if not holding or now < self._taken_over_at + 4 * self._token:
            return  # a second release would end the requests that wait for the holders of the first
        self._taken_over_at, args = now, {"space": space, "force": 2}
        hosts = [host for host in self._cluster.nodes.values() if host.up]
        if len(hosts) > 2 and now >= self._troubled_until and rng.random() < 0.7:
            self._troubled_until = now + 3 * self._token
            absent = rng.choice([host for host in hosts if host is not node and holding != {host.id}])
            absent.leave()
            self._release_without(absent, node, args)
        else:
            self._change(node, "space_release", args)
            self._swarm.model.newcomer(rng.choice(hosts), self._token // 4)

    def _release_without(self, absent: SimNode, node: SimNode, args: dict[str, Any]) -> None:
        """Release as soon as ``node`` has a view without ``absent``, and start that one again a moment later."""
        if self._over:
            return
        if absent.up or (node.view is not None and absent.id in node.view.nodes):
            self._scheduler.after(self._token // 20, self._release_without, absent, node, args)
        else:
            self._ask(node, "space_release", args)
            self._scheduler.after(self._rng.randint(1, self._token // 10), self._bring_back, absent)

    def _bring_back(self, node: SimNode) -> None:
        node.start()
        for _ in range(2):
            self._swarm.model.newcomer(node, self._token // 10)

    def _tighten(self, node: SimNode, space: str) -> None:
        choices: list[dict[str, Any]] = [{"answer": "stable"}, {"lock_delay_ms": 50}, {"recovery": True}]
        choices += [{"fencing": True}] * 3 * self._plan.agents
        self._change(node, "space_set", {"space": space, **self._rng.choice(choices)})

    def _loosen(self, node: SimNode, space: str) -> None:
        strict = [each.name for each in self._swarm.lockers[node.id].table.spaces if each.options.settles]
        if self._scheduler.now < self._troubled_until and self._rng.random() < 0.8:
            return  # else the others would seldom keep options that a failed node has changed
        space = self._rng.choice([name for name in self._plan.spaces if name in strict] or [space])
        plain = {"answer": "delivery", "lock_delay_ms": 0, "recovery": False, "fencing": False}
        self._change(node, "space_set", {"space": space, **plain})

    def _switch_answer(self) -> None:
        """Give the cluster the other ``locks.answer``, from time to time."""
        if self._over:
            return
        node = self._rng.choice(list(self._cluster.nodes.values()))
        if node.up:
            answer = "delivery" if node.core.config._settings.is_stable else "stable"
            self._cluster.disturbed()
            node.request(SESSION, 0, "nodes", "configure", {"settings": {"locks.answer": answer}})
        self._scheduler.sometime(self._rng, 2 * self._token, self._switch_answer)

    # -- nodes

    def _drain(self, node: SimNode, space: str) -> None:
        self._ask(node, "drain", {"on": True})
        self._scheduler.after(self._rng.randint(1, self._token // 3), self._ask, node, "drain", {"on": False})

    def _stop(self, node: SimNode, space: str) -> None:
        """An orderly stop, and a new start."""
        if self._scheduler.now >= self._troubled_until:
            self._troubled_until = self._scheduler.now + 3 * self._token
            node.restart(True, lambda: True)

    def _holder(self, otherwise: SimNode) -> SimNode:
        """Return a node whose failure matters, because a client of it holds a lock."""
        holding = [each.node for each in self._swarm.clients for handle in each.handles.values() if handle.held]
        return self._rng.choice(holding or [otherwise])

    def _crash(self, node: SimNode, space: str) -> None:
        """The daemon is killed while its clients rely on their leases. At times again, as soon as it is back."""
        if self._scheduler.now < self._troubled_until:
            return
        self._troubled_until = self._scheduler.now + 3 * self._token
        node = self._holder(node)
        if self._rng.random() < 0.3:
            node.restart(False, lambda: True)
            self._scheduler.after(self._token // 2, node.restart, False, lambda: True)
        else:
            self._fail(node)

    def _restart(self, node: SimNode, space: str) -> None:
        """One node hangs, and all others start again: their table begins empty."""
        if self._scheduler.now < max(self._troubled_until, self._plan.start + self._token):
            return
        self._troubled_until = self._scheduler.now + 8 * self._token
        node = self._holder(node)
        node.pause()
        for client in self._swarm.clients:
            client.stopped = client.stopped or client.node is node
        for other in self._cluster.nodes.values():
            if other is not node:
                other.restart(False, lambda: True)

    def _fence(self, node: SimNode, space: str) -> None:
        hosts = list(self._cluster.nodes.values())
        target = self._rng.choice([host for host in hosts if not host.up] or hosts)
        verb = "fence_check" if target.up else "fence_ack"
        self._ask(node, verb, {"node": target.id}, self._rng.choice([0, 0, 0, _USERS[1]]))

    def _damage(self, node: SimNode, space: str) -> None:
        """One table gets another checksum. Its node loses its locks if the members compare theirs."""
        self._swarm.damage(node)

    # -- requests that only look, and odd ones

    def _name(self) -> bytes:
        rng = self._rng
        return rng.choice([b"r%d" % rng.randrange(self._plan.names)] * 3 + [b"own%d" % rng.randint(1, 3), b"many1"])

    def _look(self, node: SimNode, space: str) -> None:
        rng = self._rng
        extras: list[dict[str, Any]] = [
            {}, {}, {}, {"fresh": True}, {"local": True}, {"limit": 1}, {"prefix": b"r"}, {"after": b"own1"},
            {"contains": b"1"}, {"node": rng.randint(1, 3)}, {"pid": rng.randint(101, 106)}, {"space": None},
        ]  # fmt: skip
        for verb in rng.sample(_LOOKS, 3):
            position = max(0, self._swarm.lockers[node.id].table.applied - rng.randrange(-1, 20))
            args = {"space": space, "name": self._name(), "position": position, **rng.choice(extras)}
            args["short"] = position % 2 == 0
            self._ask(node, verb, args, rng.choice([0, 0, 0, _USERS[1]]))

    def _record(self, node: SimNode, space: str) -> None:
        """Make a whole recording, or behave like a recorder that is confused or killed."""
        if self._rng.random() < 0.4:
            self._swarm.recordings.begin(node, self._rng.randint(1, 4 * self._token))
            return
        session = self._present.get((node.id, 0))
        if session is not None and any(verb.startswith("record") for verb, _ in session.pending.values()):
            if self._rng.random() < 0.5:
                self._hang_up(node, 0)
            return
        for verb in self._rng.choice([("record", "record_read"), ("record",), ("record_read",), ("record_end",)]):
            self._ask(node, verb, {})

    def _odd(self, node: SimNode, space: str) -> None:
        """Some user sends what comes to mind, and soon goes: its locks must not keep the clients waiting."""
        rng, uid = self._rng, self._rng.choice(_USERS)
        space = rng.choice([space, space, space, "u", "u", "*"])
        self._ask(node, "space_create", {"space": space, "permissions": rng.choice([0o600, 0o666])}, uid)
        wrong = rng.choice([0.0, 0.5, 0.9])
        if not wrong:  # this spelling of a cancel needs a lock that exists, which the random requests seldom name
            self._ask(node, "lock", {"space": space, "name": b"odd0", "h": 100, "mode": NL}, uid)
            self._ask(node, "unlock", {"space": space, "h": 100, "cancel": True}, uid)
        for _ in range(rng.randint(4, 12)):
            request = draw_request(rng, space, rng.choice([self._name(), b"odd0"]), wrong)
            delay = rng.choice([0, rng.randrange(self._token // 3)])
            self._scheduler.after(delay, self._ask_now, node, *request, uid)
        self._scheduler.after(self._token // 2, self._hang_up, node, uid)

    def _orphan(self, node: SimNode, space: str) -> None:
        """A user leaves a persistent lock behind. Some user adopts, purges or breaks it."""
        rng, name = self._rng, self._rng.choice([self._name(), b"odd0"])
        space = rng.choice([space, "default", "default"])  # the others are often gone, or closed to these users
        lock = {"space": space, "name": name, "h": rng.randint(5, 99), "mode": rng.randrange(6), "persistent": True}
        first, second, step = rng.choice(_USERS[1:]), rng.choice(_USERS), self._token // 4
        self._ask(node, "space_open", {"space": space}, first)
        self._ask(node, "lock", lock, first)
        session = self._present[node.id, first].number if node.up else 0
        if rng.random() < 0.5:
            self._scheduler.after(step, self._hang_up, node, first)
        else:
            self._scheduler.after(step, self._ask_now, node, "unlock", {"h": lock["h"], "keep": True}, first)
        verb, args = rng.choice([
            *[("lock", lock | {"orphan": True})] * 2,
            ("purge", {"pid": session}),
            ("break", lock | {"node": node.id, "session": session, "fence": 0}),
        ])  # fmt: skip
        self._scheduler.after(step + 1, self._ask_now, node, "space_open", {"space": space}, second)
        self._scheduler.after(2 * step, self._ask_now, node, verb, args, second)
        for uid in (first, second):
            self._scheduler.after(3 * step, self._hang_up, node, uid)

    def _ask_now(self, node: SimNode, verb: str, args: dict[str, Any], uid: int) -> None:
        if not self._over:
            self._ask(node, verb, args, uid)
