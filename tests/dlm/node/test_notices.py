"""What an operator is told to correct: in the status of the service, and once in the log."""

from __future__ import annotations

import pytest

from dlm.node.service import DlmService
from tests.dlm.bus import FakeHost
from tests.dlm.fencing import FencedBus
from tests.dlm.told import Told, done
from vsync.types.views import ClusterConfig, Peer


@pytest.fixture
def log(monkeypatch):
    """What the nodes have written: (name of the event, text)."""
    lines = []
    monkeypatch.setattr(FakeHost, "event", lambda _, name, **fields: lines.append((name, fields.get("what"))))
    return lines


def notice(bus, node):
    return bus[node].service.status()["notice"]


def restarted_one_by_one(said):
    """A cluster without options whose files were changed to say this, with a restart of each node after it."""
    bus = Told({})
    for node in (1, 2, 3):
        bus.said[node] = said
        bus.kill(node)
        others = sorted({1, 2, 3} - {node})
        bus.view(others)
        bus.boot(node)
        bus.view([1, 2, 3])
        bus.run()
    return bus


@pytest.mark.parametrize(
    ("option", "value", "force", "argument"),
    [
        ("fencing", True, "false", "--fencing"),
        ("recovery", True, "false", "--recovery"),
        ("lock_delay_ms", 1500, "0", "--lock-delay 1500ms"),
        ("answer", "stable", "delivery", "--answer stable"),
    ],
)
def test_an_option_that_came_with_a_rolling_restart_is_not_in_force(log, option, value, force, argument):
    bus = restarted_one_by_one({"default": {option: value}})
    file = str(value).lower()
    text = (
        f"lockspace default has {option} = {force}, but this node's configuration says {option} = {file}: "
        f"dlm space set default {argument}, or correct the file and restart this node"
    )
    assert [notice(bus, node) for node in (1, 2, 3)] == [text] * 3
    assert log.count(("dlm.options_differ", text)) == 3
    done(bus, 1, "space_set", space="default", **{option: value})
    assert "this node's configuration" not in notice(bus, 2)


def test_only_the_options_that_the_file_sets_can_differ():
    bus = Told({node: {"default": {"recovery": False}} for node in (2, 3)})
    done(bus, 1, "space_set", space="default", lock_delay_ms=1500, answer="stable")
    assert [notice(bus, node) for node in (1, 2, 3)] == [""] * 3
    done(bus, 1, "space_set", space="default", recovery=True)
    assert notice(bus, 1) == ""
    assert "has recovery = true, but this node's configuration says recovery = false" in notice(bus, 3)


def test_lockspaces_that_the_file_does_not_name_are_nobodys_mistake():
    bus = Told({})
    done(bus, 1, "space_create", space="web", recovery=True)
    assert notice(bus, 1) == ""


@pytest.mark.parametrize(("fenced", "missing"), [((), "n2, n3"), ((2,), "n3"), ((1, 2, 3), "")])
def test_fencing_without_agents(log, fenced, missing):
    bus = FencedBus(fenced=fenced)
    text = f"lockspace default requires STONITH, but there is no agent for {missing} in [dlm.fencing]"
    assert notice(bus, 1).startswith(text) if missing else notice(bus, 1) == ""
    assert any(event == "dlm.no_fence_agent" for event, _ in log) == bool(missing)


def test_agents_at_another_member_are_enough():
    assert notice(FencedBus(at=(2,)), 1) == ""


def test_the_configuration_alone_shows_that_agents_are_missing():
    """For ``vsyncd --check-config``."""
    peers = tuple(Peer(i, name, (f"127.0.0.1:{i}",)) for i, name in ((1, "a"), (2, "b")))
    wanting = {"lockspace": {"disks": {"fencing": True}}}
    (advice,) = DlmService(ClusterConfig("test", 1, peers, sections={"dlm": wanting})).advice()
    assert advice.startswith("lockspace disks requires STONITH, but there is no agent for b in [dlm.fencing]")
    agents = {"fencing": {"b": {"agent": "fence_test"}}}
    assert DlmService(ClusterConfig("test", 1, peers, sections={"dlm": wanting | agents})).advice() == []
    assert DlmService(ClusterConfig("test", 1, peers)).advice() == []
