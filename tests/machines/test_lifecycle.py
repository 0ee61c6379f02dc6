"""Every cell of the table in ``tests/machines/lifecycle.md``, on real daemons.

Each test brings one host into a state, and saves all disks. After a command that may change something, all machines
go back to these disks together.
"""

import json
import shutil

import pytest

from tests.machines.rig import MARKS, ROOT, Rig, eventually
from tests.managed.hosts import set_timers
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.lifecycle import TABLE, Command, HostState

pytestmark = [pytest.mark.long, *MARKS]

S = HostState
#: What a refusal says about the state.
CAUSES = {
    S.NEW: "is not a node",
    S.INITIALIZING: "was interrupted",
    S.JOINING: "has begun to join",
    S.WAITING: "is waiting for its seeds",
    S.MEMBER: "is already node b of cluster vsync",
    S.STOPPED: "is already node b of cluster vsync",
    S.REMOVED: "was removed",
    S.REPLACED: "was replaced",
    S.WIPED: "vsync invite --replace",
    S.REBUILT: "vsync invite",
    S.CLONED: "runs on another host",
    S.RENUMBERED: "vsync move --address",
    S.FOREIGN: "vsync leave",
    S.HAND_WRITTEN: "vsyncd.toml",
}
ON_A_NEW_HOST = (S.NEW, S.INITIALIZING, S.WAITING, S.FOREIGN)
WITHOUT_OWN_INVITATION = (*ON_A_NEW_HOST, S.REBUILT, S.HAND_WRITTEN)
BY_HAND = """
[cluster]
name = "vsync"
key = "../cluster.key"
[daemon]
socket = "{dir}/vsyncd.sock"
state_dir = "{dir}/state"
[[nodes]]
id = 1
name = "a"
address = "10.0.0.1:7410"
[[nodes]]
id = 2
name = "b"
address = "10.0.0.2:7410"
"""


def documented_outcomes():
    lines = (ROOT / "tests/machines/lifecycle.md").read_text().splitlines()
    head, *rows = (line.strip("| ").split(" | ") for line in lines if line.count(" | ") == len(Command))
    return {(S(row[0]), Command(name)): cell for row in rows for name, cell in zip(head[1:], row[1:], strict=True)}


@pytest.fixture(scope="module")
def backup():
    with Rig() as rig:
        rig.add("z", "10.0.0.99").must("vsync init --force --dir DIR && vsync backup saved")
        return (rig["z"].disk / "saved").read_bytes()


class Stage:
    """``first`` is the only voter of the cluster, and ``host`` is in the state."""

    def __init__(self, rig, state):
        self.rig, self.state = rig, state
        self.first, self.host = rig.add("a"), rig.add("b")
        self.own_line, self.spare_line = self.first.must("vsync init --force --dir DIR").out.splitlines()
        set_timers(self.first.url)
        self.members = [self.first]
        if state not in ON_A_NEW_HOST:
            self.host.must(f"{self.own_line} --dir DIR")
            self.host.must("vsync stop --force --dir DIR")
        self._arrange(self.host)
        for machine in rig.machines:
            machine.power_off()
            shutil.copytree(machine.disk, f"{machine.disk}-saved", ignore=shutil.ignore_patterns("*.sock*"))
        self._addresses = {machine: machine.address for machine in rig.machines}

    def _arrange(self, host):
        match self.state:
            case S.INITIALIZING:
                # The command ends between the state and the configuration.
                script = "from vsync.cluster.setup.place import Place; Place.write_config = lambda *_: exit(9)"
                script += "; from vsync.cli import main; main()"
                assert host.run(f"python -c '{script}' restore {self.rig.folder}/backup --yes --dir DIR").code == 9
            case S.JOINING:
                (host.dir / "vsyncd.toml").unlink()
            case S.WAITING:  # the cluster has no autopilot, so it does not admit the host
                host.must(self.line(Command.UP))
            case S.MEMBER:
                self.members.append(host)
            case S.REMOVED:
                self.first.must("vsync nodes remove b --yes")
            case S.REPLACED:
                self.rig.together([self.first])
                self.members.append(self.rig.add("c"))
                self.rig["c"].must(f"{self.first.invite('--replace b')} --dir DIR")
            case S.WIPED | S.REBUILT:
                host.wipe(keep_config=self.state is S.WIPED)
            case S.CLONED:
                self.members.append(host)
                self.host = host.clone("copy")
            case S.RENUMBERED:
                host.renumber("10.0.0.50")
            case S.FOREIGN:
                host.must("vsync init --force --cluster other --dir DIR")
            case S.HAND_WRITTEN:
                host.wipe(keep_config=True)
                host.must("vsync keygen -o cluster.key")
                (host.dir / "vsyncd.toml").write_text(BY_HAND.format(dir=host.dir))

    def reset(self):
        for machine, address in self._addresses.items():
            machine.power_off()
            machine.renumber(address)
            shutil.rmtree(machine.disk)
            shutil.copytree(f"{machine.disk}-saved", machine.disk)
        for machine in self.members:
            assert machine.boot()
        self.host.power_on()
        if self.state is S.WAITING:
            assert not self.host.boot()
        self.rig.together(self.members)

    def line(self, command):
        repeats = command is Command.JOIN_AGAIN and self.state not in WITHOUT_OWN_INVITATION
        lines = {
            Command.INIT: "vsync init --cluster vsync",
            Command.RESTORE: f"vsync restore {self.rig.folder}/backup --yes",
            Command.START: "vsync start",
            Command.STOP: "vsync stop --force",
            Command.MOVE: f"vsync move --address {self.host.address}:7500",
            Command.LEAVE: "vsync leave --yes",
        }
        if command is Command.UP:
            return self.rig.up_line([self.first], "--cluster vsync --wait 0")
        if command is Command.DAEMON:
            return "vsyncd --config DIR/vsyncd.toml"
        return f"{lines.get(command, self.own_line if repeats else self.spare_line)} --dir DIR"

    def stored(self):
        return Folder(self.host.dir / "state").read()

    def listed(self):
        return {row["name"]: row["address"] for row in self.first.status()["nodes"]}

    def snapshot(self):
        return self.stored(), (self.host.dir / "vsyncd.toml").exists(), self.host.has_daemon(), self.listed()


def expect_refusal(stage, command):
    before, done = stage.snapshot(), stage.host.run(stage.line(command))
    has_no_file = command is Command.DAEMON and not before[1]
    assert done.code == 1
    assert ("vsync join" if has_no_file else CAUSES[stage.state]) in done.said
    assert stage.snapshot() == before


def expect_nothing(stage, command):
    before = stage.snapshot()
    assert "Nothing to do" in stage.host.must(stage.line(command)).said
    assert stage.snapshot() == before


def expect_stop(stage, command):
    before = stage.stored(), stage.listed()
    stage.host.must(stage.line(command))
    assert not stage.host.has_daemon()
    assert (stage.stored(), stage.listed()) == before


def expect_create(stage, command):
    if stage.state is S.WIPED:
        assert "is trying to reach" in stage.host.run(stage.line(command)).said
        stage.first.power_off()
    stage.host.must(stage.line(command))
    stage.rig.together([stage.host])


def expect_enter(stage, command):
    knows_its_invitation = command is Command.JOIN_AGAIN and stage.state in (S.WIPED, S.JOINING)
    if stage.host.name in stage.listed() and not knows_its_invitation:
        assert "vsync invite --replace b" in stage.host.run(stage.line(command)).said
        stage.host.must("vsync stop --force --dir DIR")
        stage.rig.together([stage.first])
        stage.host.must(f"{stage.first.invite('--replace b')} --dir DIR")
    else:
        stage.host.must(stage.line(command))
    stage.rig.together({*stage.members, stage.host})
    assert sorted(stage.listed()) == stage.first.members()


def expect_run(stage, command):
    before = stage.stored()
    if command is not Command.DAEMON:
        stage.host.must(stage.line(command))
    elif stage.state is S.MEMBER:
        assert stage.host.run(stage.line(command)).code == 1
        assert "is in use" in stage.host.log()
    else:
        assert stage.host.boot()
    assert stage.host.answer()["node"]["name"] == "b"
    if before is not None:
        assert stage.stored().store.cluster == before.store.cluster
        stage.rig.together([stage.host] if stage.state in ON_A_NEW_HOST else [stage.first, stage.host])


def expect_seek(stage, command):
    """The host waits until the cluster has autopilot. Then it joins, unless an operator has removed it."""
    host, before = stage.host, (stage.stored(), stage.listed())
    if stage.state is S.WAITING:
        host.must("vsync stop --force --dir DIR")
    if command is Command.DAEMON:
        assert not host.boot()
    else:
        host.must(stage.line(command))
    is_out = stage.state in (S.REMOVED, S.REPLACED)
    assert eventually(host.status if is_out else lambda: "join secret" in host.why_waiting() or before[0], 60)
    assert (stage.stored(), stage.listed()) == before
    stage.first.must(f"vsync autopilot set --expect 1 --secret-file {stage.rig.secret}")
    if is_out:
        host.must("vsync stop --force --dir DIR")
        assert host.run(stage.line(command).replace("--wait 0", "--wait 3s")).code == 3
        assert (stage.stored(), stage.listed()) == before
    else:
        stage.rig.together([*stage.members, host])


def expect_idle(stage, command):
    view = stage.first.status()["view"]["id"]
    assert stage.host.boot()
    assert eventually(lambda: stage.host.answer()["view"], 60)
    if stage.state is not S.RENUMBERED:
        assert eventually(lambda: stage.state.value in stage.host.answer()["quorum"]["why"], 60)
    assert "not primary" in stage.host.run("vsync config set timing.lease_ms=8000").said
    assert stage.first.status()["view"]["id"] == view


def expect_move(stage, command):
    before = stage.stored()
    stage.host.must(stage.line(command))
    stage.rig.together([stage.host] if stage.state is S.FOREIGN else [stage.first, stage.host])
    assert stage.stored().own.addresses == (f"{stage.host.address}:7500",)
    assert stage.stored().store.keys == before.store.keys


def expect_clear(stage, command, removes=None):
    remaining = {name: address for name, address in stage.listed().items() if name != removes}
    stage.host.must(stage.line(command))
    assert stage.snapshot() == (None, False, False, remaining)
    assert json.loads(stage.host.must(f"{stage.line(command)} --json").out)["outcome"] == "nothing"


EXPECTATIONS = {
    "–": expect_refusal,
    "nothing": expect_nothing,
    "stop": expect_stop,
    "create": expect_create,
    "enter": expect_enter,
    "re-enter": expect_enter,
    "run": expect_run,
    "seek": expect_seek,
    "idle": expect_idle,
    "move": expect_move,
    "clear": expect_clear,
    "leave": lambda stage, command: expect_clear(stage, command, removes="b"),
}


@pytest.mark.parametrize("state", S, ids=lambda state: state.name.lower())
def test_every_command_has_its_outcome(state, backup):
    with Rig(forks=True) as rig:
        (rig.folder / "backup").write_bytes(backup)
        stage, may_have_changed = Stage(rig, state), True
        outcomes = {command: cell for (each, command), cell in documented_outcomes().items() if each is state}
        for command in sorted(Command, key=lambda command: list(EXPECTATIONS).index(outcomes[command])):
            if may_have_changed:
                stage.reset()
            rig.note(f"--- {command.value}: {outcomes[command]}")
            EXPECTATIONS[outcomes[command]](stage, command)
            stops_nothing = command is Command.STOP and state not in (S.MEMBER, S.WAITING)
            may_have_changed = outcomes[command] not in ("–", "nothing") and not stops_nothing


def test_the_page_has_the_table_of_the_code():
    assert documented_outcomes() == {cell: action.value if action else "–" for cell, action in TABLE.items()}
