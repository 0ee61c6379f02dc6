"""Unless it has found a daemon's files, ``vsync check`` also says what to do for an embedded node."""

import pytest

from tests.vsync.some_statuses import cluster
from vsync.cluster.setup.diagnosis import LocalHost
from vsync.monitoring.health import findings, remedies
from vsync.monitoring.health.finding import Site, warning

PROGRAM = "the program that embeds the node"
DETAILS = {
    **dict.fromkeys(("config", "state_dir", "port", "ports", "where", "ends", "senders", "how", "pending"), "x"),
    **dict.fromkeys(("interface", "peer", "link", "hint", "setting", "space", "udp"), "x"),
}


def steps_for_a_dead_node(directory, socket, state="state"):
    """Return the steps that ``vsync check`` prints when it asks node a through this socket."""
    status = cluster(absent="c", cause="died", seen="refused") | {"state_dir": f"{directory}/{state}", "pid": 7}
    site = LocalHost.find(f"unix://{directory}/{socket}", None).site(Site.of(status))
    (found,) = (each for each in findings(status, site) if each.code == "absent_died")
    return [step for step in found.steps if not step.when]


@pytest.mark.parametrize("state", ["state", "data"])
@pytest.mark.parametrize("socket", ["node.sock", "vsyncd.sock"])
def test_the_operator_is_sent_to_the_program_and_its_log(tmp_path, socket, state):
    look, start = steps_for_a_dead_node(tmp_path, socket, state)
    assert f"the log of {PROGRAM}" in look.text
    assert PROGRAM in start.text
    assert start.command == ("vsync start --dir DIR" if state == "state" else "")


def test_the_files_of_a_daemon_rule_a_program_out(tmp_path):
    (tmp_path / "vsyncd.toml").touch()
    look, start = steps_for_a_dead_node(tmp_path, "vsyncd.sock")
    assert "(DIR/vsyncd.log)" in look.text
    assert str(start) == "on c: vsync start --dir DIR"


@pytest.mark.parametrize("code", sorted(remedies.CODES))
def test_no_remedy_knows_only_how_to_start_stop_or_watch_a_daemon(code):
    site = Site(managed=True, admits=True, node="a", likely_directory="/app")
    for step in remedies.with_remedy(warning("members", code, "cause", "c", **DETAILS), site).steps:
        if step.action == "up" or step.command.startswith(("vsync start", "vsync stop")) or ".log" in step.text:
            assert PROGRAM in step.text


@pytest.mark.parametrize("site", [Site(systemd=True), Site(container=True), Site(directory="/n")])
def test_a_service_or_a_container_needs_no_such_advice(site):
    assert PROGRAM not in f"{site.daemon('start', 'c')} {site.up('c')} {site.log()}"
