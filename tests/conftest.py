"""Options of the whole suite."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

TESTS = Path(__file__).parent

# Every run tries the same examples, so a failure repeats. ``--hypothesis-profile=search`` draws new ones.
# Hypothesis judges no times, as they depend on the load of the machine.
settings.register_profile("search", deadline=None, derandomize=False, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("repeat", settings.get_profile("search"), derandomize=True, database=None)
settings.load_profile("repeat")

#: Files whose tests are slow and rarely find anything: they belong to the second selection (``long``).
SLOW = {
    "dlm/test_folded", "dlm/test_mutants", "dlm/test_sim_failures", "dlm/test_sim_fencing", "dlm/test_sim_multi",
    "dlm/test_sim_owner_death", "dlm/test_waits_random", "live/test_abuse", "live/test_benches",
    "live/test_budgets", "live/test_failover", "live/test_failures", "live/test_few_descriptors",
    "live/test_frames", "live/test_full_disk", "live/test_keys", "live/test_leases", "live/test_links",
    "live/test_nodes", "live/test_nonsense", "live/test_recipes", "live/test_record", "live/test_sixteen",
    "live/test_startup", "live/test_stonith", "live/test_storm", "vsync/bench/test_accelerated",
    "vsync/bench/test_costs", "vsync/bench/test_workers", "vsync/test_groups_limits", "vsync/test_mutants",
    "vsync/test_recorder", "vsync/test_sim_bounds", "vsync/test_sim_hunt", "vsync/test_sim_nodes",
    "vsync/test_sim_regressions", "vsync/test_sim_steps",
}  # fmt: skip
#: Files with many cases of one kind: every n-th of them is in the first selection, the others are in the second.
EVERY = {
    "dlm/scenarios/test_leases": 6, "dlm/scenarios/test_pitfalls_chain": 4,
    "dlm/scenarios/test_pitfalls_names": 3, "dlm/scenarios/test_pitfalls_time": 3, "dlm/test_checks": 3,
    "dlm/test_closing": 3, "dlm/test_graph": 3, "dlm/test_linear_random": 10, "dlm/test_multi": 4,
    "dlm/test_multi_failures": 8, "dlm/test_multi_random": 16, "dlm/test_owner_death": 24, "dlm/test_private": 3,
    "dlm/test_purge": 6, "dlm/test_random": 16, "dlm/test_replay": 4, "dlm/test_sim": 3, "dlm/test_sim_checks": 3,
    "dlm/test_snapshot": 8, "dlm/test_spaces": 4, "dlm/test_values": 12, "dlm_client/recipes/test_barrier": 3,
    "dlm_client/test_aio_live": 3, "dlm_client/test_caching_live": 3, "dlm_client/test_caching_nodes": 3,
    "dlm_client/test_change_of_state": 4, "dlm_client/test_live": 4, "dlm_client/test_locked_command": 8,
    "live/test_cluster": 10, "live/test_spaces": 3, "vsync/demo/test_demo": 4,
    "vsync/scenarios/test_corosync_membership": 6, "vsync/scenarios/test_corosync_tokens": 6,
    "vsync/replication/test_dictionary": 2, "vsync/scenarios/test_replicas": 4, "vsync/test_host_programs": 3,
    "vsync/scenarios/test_others": 8, "vsync/scenarios/test_primary_chain": 4, "vsync/test_daemon": 3,
    "vsync/test_node_process": 4, "vsync/test_sim": 3, "vsync/transport/test_evidence": 3,
    "vsync/transport/test_failover": 4, "vsync/transport/test_strangers": 3, "vsync/transport/test_transports": 3,
}  # fmt: skip

SEEDS = "seeds"  #: the property of a test's report that says which seeds it ran (``tests/seeds.py``)


def pytest_addoption(parser: pytest.Parser) -> None:
    """``--rewrite``: write the transcripts anew."""
    parser.addoption("--rewrite", action="store_true", help="write the transcripts anew; read the diff")


def pytest_configure(config: pytest.Config) -> None:
    """Ctrl-C works in all that tests start, also where a shell began this in the background, with it ignored."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(autouse=True)
def no_signal_stays_blocked():
    """The daemons of all later tests would inherit that, and never hear SIGTERM."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    yield
    assert signal.pthread_sigmask(signal.SIG_SETMASK, before) <= before


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even read the slow files for the first selection: every worker of xdist would."""
    if config.option.markexpr != "not long" or collection_path.suffix != ".py":
        return None
    return str(collection_path.relative_to(TESTS).with_suffix("")) in SLOW or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Divide the tests into the two selections. A case that is in the first one is not in the second."""
    places: dict[str, int] = {}
    for item in items:
        file = item.nodeid.partition("::")[0].removeprefix("tests/").removesuffix(".py")
        place = places[file] = places.get(file, -1) + 1
        if file in SLOW or place % EVERY.get(file, 1):
            item.add_marker(pytest.mark.long)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Which seeds were simulated, also when all went well: whoever reads a log can run them again."""
    reports = [r for kind in ("passed", "failed") for r in terminalreporter.stats.get(kind, ())]
    lines = [str(value) for r in reports if r.when == "call" for name, value in r.user_properties if name == SEEDS]
    if lines:
        terminalreporter.section("simulated")
        for line in lines:
            terminalreporter.line(line)
