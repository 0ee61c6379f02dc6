"""Repairs by the printed advice alone. The operator's knowledge only selects among the printed alternatives."""

import re
import time

from tests.machines import advice
from tests.machines.random_operator.site import has_state
from tests.machines.rig import are_together, eventually
from vsync.runtime.storage.set_aside import set_aside_files

REPAIR_S = 180
IGNORED = advice.PAST | {"long_wait"}  #: the judge's programs wait for one lock on purpose

_INVITE = re.compile(r"run (vsync invite(?: --replace \S+)?) on a member, then run the printed")
_MOVE = re.compile(r"run (vsync move --address ADDRESS --dir [^\s;,]+)")
_ON_OTHER_HOSTS = re.compile(r"Run this on every other host.*?: (vsync move .*)")
_LOSS = re.compile(r"# vsync (recover|restore|bootstrap --override)")
_LEAVE = re.compile(r"run (vsync leave --dir [^\s;,]+)")


def follow_refusal(site, machine, refusal):
    """Take the step that a refusal names, if it serves the plan for this machine. Return whether there was one."""
    if machine in site.strays:
        if step := _LEAVE.search(refusal):
            machine.must(step[1], typed="y\n")
    elif step := _MOVE.search(refusal):
        machine.must(step[1].replace("ADDRESS", machine.address))
    elif (member := site.member(but=machine)) and (step := _INVITE.search(refusal)):
        line = member.must(step[1].replace("NODE", machine.name)).out.strip()
        machine.must(f"{line} --dir DIR --name {machine.name}")
    return bool(step)


def repair(site):
    """Go from machine to machine with ``vsync check`` until the cluster is as planned, and none finds anything."""
    end, tried = time.monotonic() + REPAIR_S, []
    while True:
        _do_what_no_node_can_tell(site)
        was_as_planned, codes, has_acted = _is_as_planned(site), set(), False
        for machine in sorted(site.strays + site.running, key=lambda each: each not in site.involved):
            found = advice.findings(machine, IGNORED)
            codes.update(row["code"] for row in found)
            for row in sorted(found, key=lambda row: tried.count((machine, row["code"]))):
                if _follow(site, machine, row):
                    tried.append((machine, row["code"]))
                    has_acted = True
                    break
            if has_acted and not was_as_planned and eventually(lambda: _is_as_planned(site), 1.5):
                break
        site.judge.check_safety()
        if not codes and _is_as_planned(site):
            return
        assert time.monotonic() < end, f"the advice does not lead to a healthy cluster: {sorted(codes)}"
        _finish_moves(site)
        if was_as_planned and not has_acted:
            time.sleep(2)  # each look starts a process on every machine
        eventually(lambda: _is_as_planned(site), 3)


def _finish_moves(site):
    """Run the lines that ``vsync move`` has printed for other hosts, where the quorum is still missing."""
    output = "\n".join(site.rig.transcript[site.read_up_to :])
    for line in dict.fromkeys(_ON_OTHER_HOSTS.findall(output)):
        for machine in site.running:
            if has_state(machine) and not machine.is_primary():
                machine.run(line)
    site.read_up_to = len(site.rig.transcript)


def _is_as_planned(site):
    if site.strays or site.cut_off or site.firewalled or not are_together(site.nodes):
        return False
    rows = site.nodes[0].status().get("nodes", ())
    listed = {(row["name"], row["address"]) for row in rows}
    has_equal_votes = len(rows) < 3 or all(row["votes"] == 1 for row in rows)
    return has_equal_votes and listed == {(machine.name, f"{machine.address}:7410") for machine in site.nodes}


def _do_what_no_node_can_tell(site):
    """The cluster gives no advice about machines that it does not list, or while all of its machines are off."""
    for machine in [stray for stray in site.strays if not has_state(stray)]:
        site.shelve(machine)
    site.unusable -= {machine for machine in site.unusable if has_state(machine) and machine.is_primary()}
    if not any(machine.is_on for machine in site.sound):
        site.boot(site.sound[0])
    if member := site.member():
        listed = member.votes()
        for machine in site.rig.machines:
            is_listed = machine in site.nodes and machine.name in listed
            if not is_listed or len(listed) == 1:
                _power_on(site, machine)
                _open_ports(site, machine)
                if machine in site.cut_off:
                    _reconnect(site)


def _follow(site, machine, row):
    """Return whether the finding had anything to do."""
    when = _alternative(site, machine, row)
    steps = [step for step in advice.steps_of(row, when) if _has_host(site, step)]
    hands = {
        "power_on": lambda host: _power_on(site, host),
        "keep_off": lambda host: _keep_off(site, row),
        "repair_network": lambda host: _reconnect(site),
        "open_port": lambda host: _open_ports(site, *site.nodes),
        "up": lambda host: host and host.is_on and host.run(site.up_line("--wait 5s")),
        "restore_address": lambda host: site.renumber(host, site.old_addresses[host]),
    }
    noted = len(site.rig.transcript)
    if not site.autopilot and row["code"] == "daemon_waiting" and "correct the seeds" in row["remedy"]:
        hands["up"](machine)
    if row["code"] == "copy_set_aside":
        _delete_files_set_aside(site.rig, site.running)
    if steps:
        advice.follow(machine, row | {"steps": steps}, when, hands, site.nodes, strict=False)
    return len(site.rig.transcript) > noted


def _delete_files_set_aside(rig, machines):
    """A host that joins again after a loss keeps its previous databases. Without a loss, none may remain."""
    assert any(map(_LOSS.search, rig.transcript)), "a node has set files aside without a loss"
    for machine in filter(has_state, machines):
        if files := [each.path for each in set_aside_files(machine.dir / "state") if each.stays]:
            machine.run("vsync recover --dry-run")
            machine.must("rm -f " + " ".join(f"{file} {file}-wal" for file in files))


def _has_host(site, step):
    """A machine that is gone runs nothing. A line for all hosts skips those that are off or have no node."""
    if step["command"].startswith("vsync move") and step["host"]:
        return any(machine.name == step["host"] and has_state(machine) for machine in site.running)
    return step["host"] not in site.gone


def _alternative(site, machine, row):
    """Return the condition of a remedy that is true."""
    offered = {step["when"] for step in row["steps"]}
    if machine in site.strays:
        return "unwanted" if "unwanted" in offered else ""
    if "copy" in offered:
        has_moved = any(f" {each.name}={each.address}:" in row["remedy"] for each in site.nodes)
        return "moved" if has_moved else "copy"
    if "moved" in offered and machine not in site.old_addresses:
        return "all_moved" if site.all_moved and "all_moved" in offered else "moved"
    if "gone" in offered:
        stuck = "no_quorum", "waits_for_all", "waits_for_copies", "overridden", "key_change_unfinished"
        cannot_be_replaced = row["code"] in stuck
        lost = site.gone | {each.name for each in site.unusable if cannot_be_replaced}
        given_up = _removed_by(row) or set(machine.votes()).difference(machine.members())
        if given_up and given_up <= lost:
            return "gone"
    if site.autopilot and "autopilot" in offered:
        return "autopilot"
    if site.autopilot and row["code"] == "daemon_waiting":
        return ""
    if "final" in offered and row["steps"][0]["host"] == "":
        return "final"
    if "new" in offered and (member := site.member(but=machine)) and machine.name not in member.votes():
        return "new"
    if "invited" in offered and site.member(but=machine):
        return "invited"
    is_about_this_machine = row["steps"][0]["host"] == "" if row["steps"] else False
    return "wanted" if "wanted" in offered and is_about_this_machine else ""


def _removed_by(row):
    commands = " ".join(step["command"] for step in advice.steps_of(row, "gone"))
    return set(re.findall(r"vsync nodes remove (\S+)", commands))


def _keep_off(site, row):
    """The operator's duty before an override. Machines that are gone are off already."""
    for machine in site.nodes:
        may_run = has_state(machine) or machine.status()
        if machine in site.unusable and machine.name in _removed_by(row) and may_run:
            machine.power_off()
            machine.wipe(keep_config=True)
            site.power_on(machine)


def _power_on(site, machine):
    if machine in site.nodes and not machine.is_on:
        site.boot(machine)


def _reconnect(site):
    if site.cut_off:
        site.cut_off.clear()
        site.rig.reconnect()


def _open_ports(site, *machines):
    for machine in site.firewalled.intersection(machines):
        site.firewalled.remove(machine)
        machine.firewall()
