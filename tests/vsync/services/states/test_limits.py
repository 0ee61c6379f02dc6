"""The limits of states as cluster-wide settings, through ``vsync config`` and the client, at embedded nodes."""

import json
from contextlib import closing
from dataclasses import replace

import pytest

import vsync
from tests.timers import timers
from tests.vsync.cli.nodes import CONFIG
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import wait_for_checkpoint
from tests.waiting import until
from vsync.cli import run
from vsync.monitoring.health import findings
from vsync.services.states import quotas, service
from vsync.transport.in_memory import MemoryHub

FILE = {"states.state_mb": 7, "states.user_mb": 1000, "states.user_states": 1}


def started(folder, peers=CONFIG.peers[:1]):
    sections = {"states": {"state_mb": 7, "user_states": 1}}
    config = replace(CONFIG, peers=peers, timing=timers(keep=0), sections=sections)
    options = {"services": [], "socket": folder / "s", "state_dir": folder / "state"}
    return vsync.Node(config=config, transport=MemoryHub().transport(1), **options)


@pytest.fixture
def client(tmp_path, monkeypatch):
    monkeypatch.setenv("VSYNC_URL", str(tmp_path / "s"))
    with started(tmp_path), vsync.connect() as client:
        until(lambda: not client.status()["services"]["states"]["obstacle"], "the store", WAIT)
        yield client


def limits(listing):
    return {key: value for key, value in listing["settings"].items() if key.startswith("states.")}


def advice(client):
    found = [each for each in findings(client.status()) if each.code == "states_at_limit"]
    return [step.command.partition("vsync ")[2] for each in found for step in each.steps if step.command]


def refusal(call, *args, **options):
    with pytest.raises(vsync.RequestFailed) as raised:
        call(*args, **options, timeout=WAIT)
    return raised.value


def test_a_command_overrides_the_file_for_the_limits_that_it_names(client, capsys):
    def config(*words):
        assert run(["config", *words, "--json"]) == 0
        return limits(json.loads(capsys.readouterr().out))

    assert config("show") == FILE
    assert config("set", "states.state_mb=512") == FILE | {"states.state_mb": 512}
    assert config("set", "states.user_mb = 600") == FILE | {"states.state_mb": 512, "states.user_mb": 600}
    assert config("show") == limits(client.settings()) == FILE | {"states.state_mb": 512, "states.user_mb": 600}


@pytest.mark.parametrize(("key", "value"), [("state_mb", 7), ("user_mb", 5)])
def test_the_advised_command_lifts_a_size_limit(client, monkeypatch, key, value):
    monkeypatch.setattr(quotas, "MB", 1000)
    monkeypatch.setattr(quotas, "LEAST_LOG", 1000)
    client.change_settings({"states.state_mb": 100, "states.user_states": 9, f"states.{key}": value})
    with vsync.ReplicatedDict(client, "d") as shared:
        assert not advice(client)
        shared.set("large", bytes(8000), timeout=WAIT)
        wait_for_checkpoint(shared)
        error = refusal(shared.set, "more", 1)
        assert (error.code, f"vsync config set states.{key}=" in str(error)) == ("quota", True)
        (command,) = advice(client)
        assert run(command.split()) == 0
        shared.set("more", 1, timeout=WAIT)
    assert not advice(client)


def test_the_advised_command_allows_another_state(client):
    def create(name, timeout):
        with closing(vsync.ReplicatedDict(client, name)) as shared:
            shared.set("key", 1, timeout=timeout)

    create("first", WAIT)
    assert "vsync config set states.user_states=" in str(refusal(create, "second"))
    assert advice(client) == ["config set states.user_states=2"]
    client.change_settings({"states.user_states": 2})
    create("second", WAIT)


def test_bad_input_changes_nothing(client, capsys):
    before = client.settings()["settings"]
    for words, said in {
        "states.user_mb=5 states.colour=1": "no setting 'states.colour'",
        "states.state_mb=0": "must be between 1 and 2000",
        "states.state_mb=2001": "must be between 1 and 2000",
        "states.user_states=-1": "must be between",
        "states.state_mb=1.5": "must be a whole number",
        "states.state_mb=5GB": "must be a whole number",
        "states.state_mb=" + "9" * 5000: "must be a whole number",
        "states.state_mb=5 timing.linger_ms=3": "change states.state_mb separately",
    }.items():
        assert run(["config", "set", *words.split()]) == 1
        assert said in capsys.readouterr().err
    assert refusal(client.change_settings, {"states.state_mb": True}).code == "invalid"
    assert client.settings()["settings"] == before


def test_a_program_can_pass_back_all_settings_that_it_has_read(client):
    until(lambda: client.settings()["agreed"], "agreed settings", WAIT)
    wanted = client.settings()["settings"] | {"timing.linger_ms": 3}
    assert client.change_settings(wanted)["settings"] == wanted


def test_a_node_of_the_last_release_has_only_the_other_settings(client, monkeypatch):
    for verb in ("limits", "set_limits"):
        monkeypatch.delitem(service._ARGUMENTS, verb)
    assert not limits(client.settings())
    assert refusal(client.change_settings, {"states.state_mb": 5}).code == "older_node"


def test_without_a_quorum_the_limits_are_shown_but_do_not_change(tmp_path):
    with started(tmp_path, CONFIG.peers), vsync.connect(tmp_path / "s") as client:
        assert refusal(client.change_settings, {"states.state_mb": 5}).code == "no_quorum"
        assert limits(client.settings()) == FILE
