"""What happens to the cluster. Procedures follow the manual, and fixed times are the lengths of faults."""

import contextlib
import itertools
import json
import os
import signal
import socket
import struct
import time

import vsync
from tests.machines.incidents import wait_for_members
from tests.machines.rig import COMMAND_S, at_once, eventually
from tests.released.cluster import LAST, version_of
from tests.trial.control_group import cpu_limit
from tests.trial.monitor import say
from tests.trial.verdict import FULL_CRASH, OUTAGE, RESTART, STALL

SICK_S = (8, 25)  #: shorter and longer than the keep time
STALL_S = (3, 5)  #: longer than the lease, and shorter than the keep time
SHORT_STALL_S = (0.3, 3)  #: from less than ``token_ms`` to more than the lease
SHORT_STALLS = 3
OUTAGE_S = 60
OVERLOAD_S = 30
OVERLOADED_CPUS = 0.15  #: for each daemon; the guarantee of isolation needs at least 0.1
DOWN_S = 2  #: in a restart of all nodes; longer than a daemon with its own CPU needs for its imports
REMOVE_AFTER_S = 15


def upgrade(site, chance):
    for host in chance.sample(site.hosts, len(site.hosts)):
        assert set(_started_versions(host)) == {version_of(LAST)}, f"{host} does not run the last release"
        site.install_current_code(host)
        _restart(site, host)
        assert vsync.__version__ in _started_versions(host), f"{host} does not run the current code"


def _started_versions(host):
    return [json.loads(line).get("version") for line in host.log().splitlines() if '"event": "ready"' in line]


def rolling_restart(site, chance):
    for host in chance.sample(site.hosts, len(site.hosts)):
        _restart(site, host)


def _restart(site, host):
    """Do what ``systemctl restart vsyncd`` does."""
    with site.disturbing(RESTART, host):
        site.storm.note_stop(host)
        host.kill_daemon(signal.SIGTERM)
        site.start_daemon(host)
        host.must("vsync status --wait 60")


def overload(site, chance):
    """The nodes isolate their users, so the greedy program changes no view."""

    def views():
        return [host.answer()["view"]["id"] for host in site.hosts]

    before = views()
    with _limited_daemons(site), site.overloading(chance):
        time.sleep(OVERLOAD_S)
    if (after := views()) != before:
        site.violation("view change", f"an overload has changed the views from {before} to {after}")


def overloaded_restart(site, chance):
    """Failures do not overlap with an overload, because the guarantee for a healthy majority needs a fast ring."""
    with _limited_daemons(site) as limit, site.overloading(chance):
        for host in chance.sample(site.hosts, len(site.hosts)):
            _restart(site, host)
            limit(host)


@contextlib.contextmanager
def _limited_daemons(site):
    """Yield a function that also limits the new daemon of a host.

    Unlimited daemons on a shared machine grant as many locks as the remaining CPU time can request.
    """
    with contextlib.ExitStack() as limits:

        def limit(host):
            if site.greedy_group:  # otherwise this machine has no control groups
                limits.enter_context(cpu_limit(_daemon_pid(host), OVERLOADED_CPUS))

        for host in site.hosts:
            limit(host)
        yield limit


def full_restart(site, chance):
    """All daemons exit before any starts, so the locks can survive only in the saved table.

    Locks are promised to survive only half the keep time. Five interpreters that share two slow CPUs can need
    longer than that to start, unlike five hosts. So they load beforehand, and a fixed pause replaces that time.
    """
    with site.disturbing(RESTART, *site.hosts):
        with contextlib.ExitStack() as next_daemons:
            for host in site.hosts:
                next_daemons.enter_context(site.next_daemon(host))
            first_exit = _stop_all(site)
            time.sleep(max(first_exit + DOWN_S - time.monotonic(), 0))
        assert eventually(lambda: all(host.is_primary() for host in site.hosts), COMMAND_S), "no quorum"
        say(f"  all nodes are back {time.monotonic() - first_exit:.1f} s after the first exit")


def outage(site, chance):
    """All daemons stop gracefully for much longer than the keep time, and then start without any preparation."""
    with site.disturbing(OUTAGE, *site.hosts):
        _stop_all(site)
        time.sleep(OUTAGE_S)
        site.record("", "starting")
        at_once(site.start_daemon, site.hosts)


def _stop_all(site):
    """Return the time of the first exit."""

    def time_of_exit(host):
        assert eventually(lambda: not host.has_daemon(), COMMAND_S), f"vsyncd does not end on {host}"
        return time.monotonic()

    for host, pid in [(host, _daemon_pid(host)) for host in site.hosts]:
        site.storm.note_stop(host)
        os.kill(pid, signal.SIGTERM)
    return min(at_once(time_of_exit, site.hosts))


def crash(site, chance):
    host = chance.choice(site.hosts)
    with site.disturbing("killed", host):
        host.kill_daemon()
        time.sleep(2)  # as systemd does
        site.start_daemon(host)


def full_crash(site, chance):
    """All daemons stand still first, so that none sees another one die. A majority returns before the others."""
    hosts, majority = chance.sample(site.hosts, len(site.hosts)), len(site.hosts) // 2 + 1
    with site.disturbing(FULL_CRASH, *hosts):
        pids = [_daemon_pid(host) for host in hosts]
        for number, pid in itertools.product((signal.SIGSTOP, signal.SIGKILL), pids):
            os.kill(pid, number)
        assert eventually(lambda: not any(host.has_daemon() for host in hosts), COMMAND_S), "vsyncd does not end"
        site.record("", "starting")
        at_once(site.start_daemon, hosts[:majority])
        assert eventually(hosts[0].is_primary, COMMAND_S), "no quorum"
        at_once(site.start_daemon, hosts[majority:])


def key_rotation(site, chance):
    host = chance.choice(site.hosts)

    def keys():
        return {row["key"] for row in json.loads(host.must("vsync keys show --json").out)["nodes"]}

    previous = keys()
    host.must("vsync keys rotate")
    assert not keys() & previous, "a node still uses the previous key"


def answer_change(site, chance):
    """Alternate between both values of the setting."""
    host = chance.choice(site.hosts)
    previous = json.loads(host.must("vsync config show --json").out)["settings"]["locks.answer"]
    host.must(f"vsync config set locks.answer={'delivery' if previous == 'stable' else 'stable'}")


def replacement(site, chance):
    """The new machine gets the same address, because the URL of the remote programs lists addresses."""
    old, member = chance.sample(site.hosts, 2)
    with site.disturbing("powered off", old):
        site.power_off(old)
        wait_for_members(member, [host.name for host in site.hosts if host is not old])
        site.wait_for_programs()
        new = site.rig.add(old.name, old.address)
        new.must(f"{member.invite(f'--replace {old.name}')} --dir DIR")
        site.replace(old, new)


def unattended_replacement(site, chance):
    """As with autoscaling, a host with a new name and address joins, and the cluster removes the dead one."""
    old, member = chance.sample(site.hosts, 2)
    settings = f"--expect {len(site.hosts)} --remove-after {REMOVE_AFTER_S}s --secret-file {site.rig.secret}"
    member.must(f"vsync autopilot set {settings}")  # changes nothing after the first time
    with site.disturbing("powered off", old):
        site.power_off(old)
        new = site.rig.add(f"new{len(site.rig.machines)}", site.free_address)
        site.free_address = old.address
        new.must(site.rig.up_line(site.hosts, "--wait 90s"))
        site.replace(old, new)
        votes = {host.name: 1 for host in site.hosts}
        assert eventually(lambda: member.votes() == votes, COMMAND_S), f"{new} does not take the vote of {old}"


def short_stalls(site, chance):
    host = chance.choice(site.hosts)
    for _ in range(SHORT_STALLS):
        with site.disturbing("briefly stalled", host):
            _pause([host], chance.uniform(*SHORT_STALL_S))


def stalled_majority(site, chance):
    hosts = chance.sample(site.hosts, len(site.hosts) // 2 + 1)
    with site.disturbing(STALL, *hosts):
        _pause(hosts, chance.uniform(*STALL_S))


def _pause(hosts, seconds):
    pids = [_daemon_pid(host) for host in hosts]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(seconds)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def _daemon_pid(host):
    """Return the id in the trial's own namespace, because commands on the hosts would not act simultaneously."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(host.url)
        pid, _, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    assert pid > 1, f"the daemon of {host} is not visible"
    return pid


def starved_host(site, chance):
    host = chance.choice(site.hosts)
    pauses = " ".join(f"{chance.uniform(0.5, 1.5):.1f}" for _ in range(chance.randint(*SICK_S)))
    with site.disturbing("starved", host):
        pause = "kill -STOP $pid; sleep $length; kill -CONT $pid; sleep 0.02"
        host.must(f"pid=$(cat DIR/state/lock); for length in {pauses}; do {pause}; done")


def flapping_host(site, chance):
    host = chance.choice(site.hosts)
    with site.disturbing("flapping", host):
        for _ in range(chance.randint(*SICK_S) // 4):
            site.rig.partition([host])
            time.sleep(chance.uniform(1, 4))
            site.rig.reconnect()
            time.sleep(chance.uniform(0.1, 3))


def lossy_host(site, chance):
    host = chance.choice(site.hosts)
    with site.disturbing("losing packets", host):
        host.firewall(f"numgen random mod 100 < {chance.randint(20, 60)}")
        time.sleep(chance.randint(*SICK_S))
        host.firewall()


REPEATED = (
    rolling_restart,
    overload,
    overloaded_restart,
    full_restart,
    outage,
    crash,
    full_crash,
    key_rotation,
    answer_change,
    replacement,
    unattended_replacement,
    short_stalls,
    stalled_majority,
    starved_host,
    flapping_host,
    lossy_host,
)
