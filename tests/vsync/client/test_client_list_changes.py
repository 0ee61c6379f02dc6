"""A client's change of the node list meets another change, at every stage of that one. The nodes are simulated."""

from types import SimpleNamespace

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import quiet, scaled
from tests.lab.ring.simulator.plugin import Plugin
from vsync.client.client import Client
from vsync.errors import RequestFailed

STEP_S = 0.0002
COMMANDS = {
    "remove": lambda client: client.change_nodes("remove", 4),
    "configure": lambda client: client.change_settings({"timing.lease_ms": 3000}),
    "add_link": lambda client: client.add_link({f"n{n}": f"127.0.0.2:{7000 + n}" for n in range(1, 5)}),
}


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    """Only requests advance the simulated clock."""
    monkeypatch.setattr("vsync.client.client._PAUSE_S", 0)


class Rig(Plugin):
    """Four nodes, of which the last has stopped. It is also the channel of a client at node 1."""

    def __init__(self):
        self.replies, self.refusals = {}, []
        self.before_change = lambda: None
        self.sim = SimCluster(options=quiet(1, 4, scaled(0.2)), plugins=(self,))
        for node in self.sim.nodes.values():
            node.start()
        self.sim.settle()
        self.sim[4].crash()
        self.sim.settle()
        for store in self.sim[1].core.stores.values():  # otherwise a change of votes first waits for these reports
            self.sim[1]._do(lambda _, store=store: store.ask())
        self.sim.advance(50 * STEP_S)
        self.client = object.__new__(Client)
        self.client._admin_channel = lambda: self
        self.client._session = lambda: SimpleNamespace(channel=self)

    def reply(self, node, session, rid, ok, data):
        self.replies[rid] = ok, data

    def call(self, service, verb, args, timeout):
        if verb not in ("ls", "limits") and not self.refusals:
            self.before_change()
        self.sim.disturbed()
        self.sim[1].request(SESSION, 100, service, verb, args)
        for _ in range(round(timeout / STEP_S)):
            self.sim.advance(STEP_S)
            if 100 in self.replies:
                break
        ok, data = self.replies.pop(100)
        if not ok:
            self.refusals.append(data["code"])
            raise RequestFailed(data["code"], data["message"])
        return data

    def compete(self, head_start_s, verb, **args):
        """Another change begins this long before that of the client."""

        def begin():
            self.sim.disturbed()
            self.sim[1].request(SESSION, 200, "nodes", verb, args)
            self.sim.advance(head_start_s)

        self.before_change = begin


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.long(except_every=3)
def test_a_command_waits_for_a_change_of_votes(command):
    refusals = set()
    for step in range(0, 30, 3):
        rig = Rig()
        version = rig.client.nodes()["version"]
        rig.compete(step * STEP_S, "set", node=2, votes=2)
        COMMANDS[command](rig.client)
        assert rig.client.nodes()["version"] == version + 2
        refusals.update(rig.refusals)
    assert "busy" in refusals
    assert refusals & {"overtaken", "lost"}


def test_two_operators_who_remove_the_last_link_remove_one():
    rig = Rig()
    for link in (2, 3):
        rig.client.add_link({f"n{n}": f"127.0.0.{link}:{7000 + n}" for n in range(1, 5)})
    rig.compete(0, "remove_link")
    with pytest.raises(RequestFailed, match="repeat the command"):
        rig.client.remove_link()
    assert len(rig.client.nodes()["nodes"][0]["addresses"]) == 2


def test_a_wrong_command_is_not_repeated():
    rig = Rig()
    with pytest.raises(RequestFailed):
        rig.client.change_nodes("remove", "unknown")
    assert rig.refusals == ["invalid"]
