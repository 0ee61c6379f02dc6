"""What happens to the cluster. Procedures follow the manual, and fixed times are the lengths of faults."""

import json
import signal
import time

import vsync
from tests.machines.incidents import wait_for_members
from tests.machines.rig import COMMAND_S, eventually
from tests.trial.verdict import RESTART

SICK_S = (8, 25)  #: shorter and longer than the keep time


def upgrade(site, chance):
    for host in chance.sample(site.hosts, len(site.hosts)):
        assert vsync.__version__ not in _started_versions(host), f"{host} does not run the last release"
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
    with site.disturbing(host, RESTART):
        site.storm.note_stop(host)
        host.kill_daemon(signal.SIGTERM)
        _start_daemon(site, host)
        host.must("vsync status --wait 60")


def _start_daemon(site, host):
    """Unlike ``Machine.boot``, detach the daemon, because nsenter would stop together with a paused child."""
    host.must("setsid -f vsyncd --config DIR/vsyncd.toml < /dev/null >> DIR/vsyncd.log 2>&1")
    assert eventually(host.status, COMMAND_S), f"vsyncd does not start on {host}"
    site.prioritize_daemon(host)


def crash(site, chance):
    host = chance.choice(site.hosts)
    with site.disturbing(host, "killed"):
        host.kill_daemon()
        time.sleep(2)  # as systemd does
        _start_daemon(site, host)


def key_rotation(site, chance):
    host = chance.choice(site.hosts)

    def keys():
        return {row["key"] for row in json.loads(host.must("vsync keys show --json").out)["nodes"]}

    previous = keys()
    host.must("vsync keys rotate")
    assert not keys() & previous, "a node still uses the previous key"


def answer_change(site, chance):
    """Alternate between the setting of upgraded clusters and that of new ones."""
    host = chance.choice(site.hosts)
    previous = json.loads(host.must("vsync config show --json").out)["settings"]["locks.answer"]
    host.must(f"vsync config set locks.answer={'delivery' if previous == 'stable' else 'stable'}")


def replacement(site, chance):
    """The new machine gets the same address, because the URL of the remote programs lists addresses."""
    old, member = chance.sample(site.hosts, 2)
    with site.disturbing(old, "powered off"):
        site.power_off(old)
        wait_for_members(member, [host.name for host in site.hosts if host is not old])
        site.wait_for_programs()
        new = site.rig.add(old.name, old.address)
        new.must(f"{member.invite(f'--replace {old.name}')} --dir DIR")
        site.prioritize_daemon(new)
        site.start_programs(new, new.name)


def starved_host(site, chance):
    host = chance.choice(site.hosts)
    pauses = " ".join(f"{chance.uniform(0.5, 1.5):.1f}" for _ in range(chance.randint(*SICK_S)))
    with site.disturbing(host, "starved"):
        pause = "kill -STOP $pid; sleep $length; kill -CONT $pid; sleep 0.02"
        host.must(f"pid=$(cat DIR/state/lock); for length in {pauses}; do {pause}; done")


def flapping_host(site, chance):
    host = chance.choice(site.hosts)
    with site.disturbing(host, "flapping"):
        for _ in range(chance.randint(*SICK_S) // 4):
            site.rig.partition([host])
            time.sleep(chance.uniform(1, 4))
            site.rig.reconnect()
            time.sleep(chance.uniform(0.1, 3))


def lossy_host(site, chance):
    host = chance.choice(site.hosts)
    with site.disturbing(host, "losing packets"):
        host.firewall(f"numgen random mod 100 < {chance.randint(20, 60)}")
        time.sleep(chance.randint(*SICK_S))
        host.firewall()


REPEATED = (
    rolling_restart,
    crash,
    key_rotation,
    answer_change,
    replacement,
    starved_host,
    flapping_host,
    lossy_host,
)
