"""When ``vsync check`` suggests calm timers, from made-up statuses."""

import pytest

from tests.transcripts import PAST
from tests.vsync.some_statuses import S, cluster
from vsync.monitoring.health import Level
from vsync.monitoring.health.finding import Site
from vsync.monitoring.health.hosts import check_stalls
from vsync.monitoring.health.remedies import with_remedy
from vsync.types.settings import Settings

DEFAULTS = Settings().by_key()


def after_stall(stall=1.5, ended_ago=20, dropped_ago=20.5, uptime=600, primary=True):
    """Return the status of a after c has stalled and dropped out. Times are in seconds; ``None``: it has not."""
    status = cluster(primary=primary)
    a, _, c = status["facts"]
    c |= {"uptime_us": uptime * S, "pauses": {"last_us": stall * S, "last_ago_us": ended_ago and ended_ago * S}}
    if dropped_ago is not None:
        a["dropped"] = [{"id": 3, "ago_us": dropped_ago * S, "why": "it was not heard by all members"}]
    return status


@pytest.mark.parametrize(
    "status",
    [
        pytest.param(after_stall(), id="excluded during the stall"),
        pytest.param(after_stall(stall=1.1, dropped_ago=19.5), id="the view was installed after it"),
        pytest.param(after_stall(stall=2.9, dropped_ago=21.9), id="almost too long"),
        pytest.param(after_stall(ended_ago=298, dropped_ago=298.5), id="almost five minutes ago"),
    ],
)
def test_an_exclusion_for_a_short_stall_gives_a_note(status):
    (found,) = check_stalls(status, DEFAULTS)
    assert (found.code, found.level, found.nodes) == ("short_stalls", Level.OK, ("c",))
    assert PAST.search(found.cause)  # so a busy machine fails no test of a transcript


@pytest.mark.parametrize(
    "status",
    [
        pytest.param(after_stall(dropped_ago=None), id="a stall without an exclusion"),
        pytest.param(after_stall(stall=0, ended_ago=None), id="a network fault"),
        pytest.param(after_stall(dropped_ago=80), id="a stall after a long outage"),
        pytest.param(after_stall(dropped_ago=10), id="a stall before an outage"),
        pytest.param(after_stall(stall=3, dropped_ago=22), id="too long for calm timers"),
        pytest.param(after_stall(stall=30, dropped_ago=49), id="a long stall"),
        pytest.param(after_stall(stall=0, ended_ago=None, uptime=18), id="a crash"),
        pytest.param(after_stall(uptime=21.5), id="a crash and a slow start"),
        pytest.param(after_stall(dropped_ago=None, uptime=21.5), id="a graceful restart and a slow start"),
        pytest.param(after_stall(ended_ago=301, dropped_ago=301.5), id="more than five minutes ago"),
        pytest.param(after_stall(primary=False), id="no quorum for the command"),
    ],
)
def test_nothing_else_gives_it(status):
    assert not list(check_stalls(status, DEFAULTS))


def test_a_long_stall_is_judged_by_what_the_others_saw():
    """The node notices its exclusion only when it continues, and may then stall again."""
    status = after_stall(dropped_ago=50)
    status["facts"][2]["dropped"] = [{"id": 3, "ago_us": 21 * S, "why": "it lost contact with the other nodes"}]
    assert not list(check_stalls(status, DEFAULTS))


@pytest.mark.parametrize(("token_ms", "is_suggested"), [(250, True), (2000, True), (3000, False), (9000, False)])
def test_timers_that_are_calm_already_get_no_note(token_ms, is_suggested):
    settings = DEFAULTS | {"timing.token_ms": token_ms, "timing.lease_ms": 12_000}
    assert bool(list(check_stalls(after_stall(), settings))) is is_suggested


def test_only_a_static_configuration_needs_its_files_edited():
    (found,) = check_stalls(after_stall(), DEFAULTS)
    (command,) = with_remedy(found, Site(managed=True, node="a")).steps
    assert (command.host, command.command) == ("a", "vsync config set --timers calm")
    first, edit = with_remedy(found, Site(node="a")).steps
    assert (first, edit.action) == (command, "edit_file")
    assert "token_ms = 3000, lease_ms = 6000, keep_ms = 30000" in edit.text
