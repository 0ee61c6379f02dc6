"""What the operator does, and what happens to the machines. The repair is left to the printed advice.

The operations keep the rules under "What the operator must do" in ``docs/guarantees.md``.
"""

import time
from collections.abc import Callable
from typing import NamedTuple

from tests.machines.random_operator.repair import follow_refusal
from tests.machines.random_operator.site import has_state
from tests.machines.rig import at_once, eventually
from tests.waiting import until

MOST_NODES = 5
BRIEFLY = "--dir DIR --wait 5s"  #: for commands that may have nothing to wait for


class Operation(NamedTuple):
    run: Callable
    is_possible: Callable
    weight: float
    needs_health: bool  #: it can only begin a round
    ends_round: bool
    autopilot: tuple  #: the values of ``Site.autopilot`` for which it is drawn


OPERATIONS = {}


def operation(
    is_possible=lambda site: True, weight=1, needs_health=False, ends_round=False, autopilot=(False, True)
):
    def register(run):
        OPERATIONS[run.__name__] = Operation(run, is_possible, weight, needs_health, ends_round, autopilot)
        return run

    return register


def _can_grow(site):
    return len(site.nodes) < MOST_NODES and site.untouched


def _has_spare_disk(site):
    return len(site.sound) > 1


def _survives_one(site):
    return len(site.nodes) > 2


def _is_running(site):
    return site.running


# Documented procedures


@operation(_can_grow, weight=2)
def join(site):
    is_calm, member = site.is_calm(), site.pick(site.untouched)
    machine = _newcomer(site)
    if is_calm:
        _join(site, machine, member.invite())
        return
    site.involve(machine)
    site.unusable.add(machine)
    if line := member.run("vsync invite").out.strip():
        machine.run(f"{line} {BRIEFLY}")


@operation(_can_grow, weight=2, autopilot=(True,))
def join_by_seeds(site):
    is_calm, machine = site.is_calm(), _newcomer(site)
    if not is_calm:
        site.involve(machine)
        site.unusable.add(machine)
    machine.must(site.up_line("--wait 90s" if is_calm else "--wait 0"))


@operation(_is_running, weight=3)
def playbook(site):
    """``vsync up`` runs on all hosts, whatever has happened to them. It must never found a second cluster."""
    machines, line = site.running, site.up_line("--wait 0")
    for machine, done in zip(machines, at_once(lambda machine: machine.run(line), machines), strict=True):
        assert done.code == 0 or machine in site.involved, f"vsync up fails on {machine}: {done.said}"


@operation(_has_spare_disk, needs_health=True, ends_round=True)
def leave(site):
    machine = site.pick(site.nodes)
    site.involved.append(machine)  # it hands over its vote, so the others must lose nothing
    machine.must("vsync leave --yes --dir DIR")
    site.shelve(machine)


@operation(_survives_one, weight=0.6, needs_health=True, ends_round=True)
def leave_down_to_one(site):
    while len(site.nodes) > 1:
        leave(site)


@operation(_survives_one, weight=1.5, needs_health=True)
def remove(site):
    machine = site.pick(site.nodes)
    site.involve(machine)
    is_running = site.chance(0.3)
    if not is_running:
        _take_out(site, machine)
    site.pick(site.untouched).must(f"vsync nodes remove {machine.name} --yes")
    if is_running:
        site.nodes.remove(machine)
        _await_notice(machine)
        _decide_about(site, machine)


@operation(_survives_one, needs_health=True)
def replace_at_same_address(site):
    _replace(site, keeps_address=True)


@operation(_survives_one, needs_health=True)
def replace_at_other_address(site):
    _replace(site, keeps_address=False)


@operation(needs_health=True)
def stop_and_start(site):
    machine = site.pick(site.nodes)
    site.involve(machine)
    machine.must("vsync stop --force --dir DIR")
    lines = [f"{line} --dir DIR" for line in ("vsync start", site.lines.get(machine, "vsync init"))]
    machine.must(site.pick([*lines, site.up_line()]))


@operation(lambda site: site.untouched)
def rotate_key(site):
    member, force = site.pick(site.untouched), site.chance()
    site.key += 1
    if site.is_calm():
        member.must("vsync keys rotate")
    elif member.run("vsync keys rotate").code and force and member.is_primary():
        site.unusable.update(machine for machine in site.nodes if machine in site.involved)
        member.run("vsync keys rotate --force")


@operation(needs_health=True)
def move_one(site):
    machine = site.pick(site.nodes)
    site.involve(machine)
    site.renumber(machine, site.new_address(site.pick(range(3))))
    machine.must(f"vsync move --address {machine.address} --dir DIR")


@operation(needs_health=True)
def move_all(site):
    """Into a new subnet, by the documented line or by the advice."""
    site.involve(*site.nodes)
    site.all_moved = True
    subnet, reboots = site.pick(range(3, 9)), site.chance()
    for machine in site.nodes:
        if reboots:
            machine.power_off()
        site.renumber(machine, site.new_address(subnet))
    if reboots:
        at_once(site.boot, site.nodes)
    if site.chance():
        pairs = " ".join(f"{machine.name}={machine.address}" for machine in site.nodes)
        for machine in site.random.sample(site.nodes, len(site.nodes)):
            machine.must(f"vsync move {pairs} --dir DIR")


@operation(weight=0.7, needs_health=True, ends_round=True)
def restore_after_loss_of_all_disks(site):
    site.key += 1
    site.backup = site.rig.folder / f"{site.key}.backup"
    site.pick(site.nodes).must(f"vsync backup {site.backup}")
    site.involve(*site.nodes)
    for machine in site.nodes:
        machine.power_off()
        machine.wipe(keep_config=site.chance())
        site.power_on(machine)
    first, *others = site.random.sample(site.nodes, len(site.nodes))
    lines = first.must(f"vsync restore {site.backup} --dir DIR", typed="y\n").out.splitlines()
    site.lines.clear()
    site.autopilot = False  # a backup does not have it
    for machine in others:
        _join(site, machine, lines.pop() if lines else first.invite())


# Mishaps


@operation(_can_grow, needs_health=True)
def interrupted_join(site):
    """The power fails after one of the steps. The operator repeats the line, or asks for advice."""
    member = site.pick(site.nodes)
    line, machine = member.invite(), _newcomer(site)
    site.involve(machine)
    site.unusable.add(machine)
    files = ("host.secret", "state", "state/key_store/present", "vsyncd.toml", "state/record")
    steps = [(machine.dir / name).exists for name in files] + [lambda: machine.name in member.members()]
    site.rig.note(f"{machine} begins to join")
    machine.spawn(f"{line} --dir DIR")
    until(site.pick(steps), "the step of the join")
    machine.power_off()
    site.boot(machine)
    if site.chance():
        _join(site, machine, line)


@operation(_has_spare_disk, weight=0.6, needs_health=True)
def interrupted_rotation(site):
    member, victim = site.pick(site.nodes), site.pick(site.nodes)
    site.involve(victim)
    site.key += 1
    serial = victim.status()["key_store"]["serial"] + site.pick((1, 2))
    site.rig.note(f"{member} begins to rotate the key")
    command = member.spawn("vsync keys rotate")
    until(lambda: victim.status()["key_store"]["serial"] >= serial, "the step of the rotation")
    victim.power_off()
    until(lambda: command.poll() is not None, "the end of vsync keys rotate")


@operation(_can_grow, needs_health=True)
def init_on_second_host(site):
    """Its programs start after the join, because two clusters must not protect the same data."""
    machine, line = site.rig.add(site.new_name()), site.pick(site.nodes).invite()
    machine.must("vsync init --dir DIR")
    refused = machine.join(line)
    assert refused.code, "a node of another cluster has joined"
    if site.chance():
        site.strays.append(machine)
        assert follow_refusal(site, machine, refused.said), f"no next step in: {refused.said}"
        site.strays.remove(machine)
    else:
        machine.wipe()
    _join(site, machine, line)
    site.nodes.append(machine)
    site.judge.watch(machine)


@operation(lambda site: site.untouched, weight=0.7)
def daemon_ends(site):
    machine = site.pick(site.untouched)
    site.involve(machine)
    if site.chance():
        machine.kill_daemon()
    else:
        machine.must("vsync stop --force --dir DIR")


@operation(_is_running)
def power_loss(site):
    machines = site.running if site.chance(0.3) else [site.pick(site.running)]
    site.involve(*machines)
    for machine in machines:
        machine.power_off()
    at_once(site.boot, [machine for machine in machines if site.chance(0.4)])


@operation(lambda site: len(site.nodes) > 1 and not site.cut_off, weight=0.7)
def partition(site):
    machines = site.random.sample(site.nodes, site.random.randint(1, len(site.nodes) // 2))
    site.involve(*machines)
    site.cut_off.update(machines)
    site.rig.partition(machines)
    time.sleep(site.random.uniform(0, 5))  # the cut is shorter or longer than a lease


@operation(_has_spare_disk, weight=0.4)
def close_join_port(site):
    machine = site.pick(site.sound)
    site.involve(machine)
    site.firewalled.add(machine)
    machine.firewall("tcp dport 7413")


@operation(lambda site: site.untouched, weight=0.7)
def address_changes(site):
    machine = site.pick(site.untouched)
    site.involve(machine)
    if site.chance(0.3):
        site.old_addresses[machine] = machine.address
    if reboots := site.chance():
        machine.power_off()
    site.renumber(machine, site.new_address())
    if reboots:
        site.boot(machine)


@operation(_has_spare_disk, weight=1.5)
def wipe(site):
    """A playbook then repeats its commands, and all of them must be refused.

    Only a host that has kept its secret may join again with its own invitation.
    """
    machine, keeps_config, is_calm = site.pick(site.sound), site.chance(), site.is_calm()
    site.involve(machine)
    site.unusable.add(machine)
    machine.power_off()
    machine.wipe(keeps_config)
    assert not site.boot(machine), "vsyncd runs without its state"
    commands = ["vsync start", *([site.lines[machine]] if machine in site.lines else [])]
    if keeps_config or is_calm:  # otherwise the host may be unable to know of the cluster
        commands.append("vsync init")
    if is_calm:
        commands.append(f"vsync restore {site.backup} --yes")
    for command in site.random.sample(commands, min(2, len(commands))):
        done = machine.run(f"{command} {BRIEFLY}")
        if keeps_config and command.startswith("vsync join") and has_state(machine):
            return
        assert done.code, f"{command[:20]} succeeds on a wiped host"
    if site.chance() and is_calm and site.kept_quorum and "--replace" in done.said:
        _await_absence(site, machine)
        follow_refusal(site, machine, done.said)


@operation(_has_spare_disk, weight=0.7)
def machine_dies(site):
    machine = site.pick(site.sound)
    site.involve(machine)
    site.gone.add(machine.name)
    site.retire(machine)


@operation(_has_spare_disk, needs_health=True)
def majority_dies(site):
    """Only an override helps."""
    while site.kept_quorum and _has_spare_disk(site):
        machine_dies(site)


@operation(_can_grow, needs_health=True, ends_round=True)
def clone(site):
    """A copy is a snapshot, so it starts only while its original can answer."""
    machine = site.pick(site.nodes).clone(site.new_name())
    site.involve(machine)
    serves = site.boot(machine)
    if site.autopilot and (machine.dir / "state/seeds").exists():  # it joins as a new node
        site.nodes.append(machine)
        return
    assert not serves, "vsyncd runs on a clone"
    _decide_about(site, machine)
    _type_any_command(site, machine)


@operation(lambda site: site.retired, weight=5, needs_health=True)
def retired_machines_return(site):
    """They start one by one if they can reach a member with their key. Otherwise their state is deleted first."""
    members = {machine.address for machine in site.nodes}
    for machine in site.random.sample(list(site.retired), min(2, len(site.retired))):
        past, address = site.retired.pop(machine), machine.address
        site.bring_back(machine)
        site.involve(machine)
        if past.key != site.key or not past.peers & members:
            machine.must("vsync leave --force --yes --dir DIR")
        elif machine.boot() and machine.address == address:
            _await_notice(machine)
        _decide_about(site, machine)
    if site.chance():
        _type_any_command(site, machine)


@operation(_is_running, weight=0.7)
def any_command(site):
    machines = site.running + site.strays
    _type_any_command(site, site.pick([each for each in machines if each in site.involved] or machines))


def _type_any_command(site, machine):
    """It may be refused. The plan for the machine stays, so the repair undoes what does not fit."""
    commands = ["start", "stop", "move", "join", "join again", "status", "nodes", "invite", "init", "restore"]
    command, follows_refusal = site.pick([*commands, "leave", "up", "up"]), site.chance()
    if command == "up" and site.autopilot and machine in site.strays:  # it may be admitted at any later time
        site.strays.remove(machine)
        site.nodes.append(machine)
    creates_cluster = command in ("init", "restore") and not has_state(machine)
    ends_cluster = command == "leave" and site.sound == [machine]
    if creates_cluster or ends_cluster:
        command = "start"
    if command in ("stop", "move", "leave"):
        site.involve(machine)
    line = {
        "up": site.up_line("--wait 5s"),
        "start": "vsync start --dir DIR",
        "stop": "vsync stop --force --dir DIR",
        "move": f"vsync move --address {machine.address} --dir DIR",
        "init": f"vsync init {BRIEFLY}",
        "restore": f"vsync restore {site.backup} --yes {BRIEFLY}",
        "leave": f"vsync leave --yes {BRIEFLY}",
    }.get(command, f"vsync {command}")
    if command.startswith("join"):
        line = site.lines.get(machine) if command == "join again" else None
        line = line or (site.member() or machine).run("vsync invite").out.strip() or "vsync join nonsense"
        line += f" --name {machine.name} {BRIEFLY}"
    had_state = has_state(machine)
    done = machine.run(line)
    assert done.code == 0 or done.said, f"vsync {command} fails without a word"
    if command == "leave":
        site.unusable.add(machine)
    if command == "move":
        site.old_addresses.pop(machine, None)
    is_admitted = command.startswith("join") and (done.code == 0 or "not ready" in done.said)
    if is_admitted and machine in site.strays:
        site.strays.remove(machine)
        site.nodes.append(machine)
    if done.code and follows_refusal and had_state and site.is_calm(but=machine) and site.kept_quorum:
        site.old_addresses.pop(machine, None)
        follow_refusal(site, machine, done.said)


# Parts of operations


def _newcomer(site):
    machine = site.spares.pop() if site.spares and site.chance() else site.rig.add(site.new_name(), on=False)
    site.bring_back(machine)
    site.nodes.append(machine)
    return machine


def _join(site, machine, line):
    machine.must(f"{line} --dir DIR")
    site.lines[machine] = line
    site.unusable.discard(machine)


def _take_out(site, machine):
    if site.chance():
        machine.must("vsync stop --force --dir DIR")
    site.retire(machine)
    _await_absence(site, machine)


def _replace(site, keeps_address):
    old = site.pick(site.nodes)
    site.involve(old)
    _take_out(site, old)
    new = site.rig.add(old.name if site.chance() else site.new_name(), old.address if keeps_address else None)
    site.judge.watch(new)
    _join(site, new, site.pick(site.nodes).invite(f"--replace {old.name}"))
    site.nodes.append(new)


def _await_absence(site, machine):
    is_absent = eventually(lambda: all(machine.name not in each.members() for each in site.untouched), 60)
    assert is_absent, f"{machine} stays a member"


def _await_notice(machine):
    def is_told():
        """By the ring, or by a seed."""
        return machine.status().get("services", {}).get("nodes", {}).get("outside") or machine.why_waiting()

    assert eventually(is_told, 60), f"{machine} reaches a member, but is not told that it was removed"


def _decide_about(site, machine):
    """A machine with a past is either to become a further node, or to be cleared."""
    is_wanted = site.chance() and len(site.nodes) < MOST_NODES
    (site.nodes if is_wanted else site.strays).append(machine)
    site.unusable.add(machine)
