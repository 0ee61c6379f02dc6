"""``dlm ls`` and its filters at every node, and the width of all tables, with real daemons."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re

import pytest

import dlm
import vsync
from tests.live import all_commands
from tests.live.all_commands import run
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.helpers.text_table import width_of

pytestmark = [pytest.mark.live, pytest.mark.long]

LONG = "reports/磁/" + "quarterly-" * 5  #: the name of a lockspace, a lock, a group and a program


@pytest.fixture(scope="module")
def cluster():
    """Node a holds two names in lockspace LONG. A client of c waits for ``z``, then eight of b for LONG."""
    with LiveCluster() as cluster, contextlib.ExitStack() as stack:
        a, b, c = (
            stack.enter_context(contextlib.closing(dlm.connect(node.url, space=LONG, name=LONG)))
            for node in cluster.nodes
        )
        a.set_space(LONG, recovery=True, lock_delay=3600)
        kept = [a.acquire(name, timeout=60) for name in (LONG, "z")]
        for count, (locks, name) in enumerate([(c, "z")] + [(b, LONG)] * 8, 1):
            args = {"space": LONG, "name": name, "mode": 5, "h": 1000 + count, "owner": count}
            locks._latest_session.channel.start("dlm", "lock", args)
            until(lambda n=count: sum(len(info.waiters) for info in a.ls()) == n, "the waiter")
        kept.append(stack.enter_context(vsync.connect(cluster["a"].url, LONG)).join(LONG))
        yield cluster


@pytest.fixture(autouse=True)
def at_node_a(cluster, monkeypatch, tmp_path):
    monkeypatch.setenv("VSYNC_URL", cluster["a"].url)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setattr("sys.stdin", io.StringIO())
    monkeypatch.chdir(tmp_path)


def names(line):
    return [row.split()[0] for row in run(line, LONG).splitlines()[1:]]


@pytest.mark.parametrize("node", "abc")
def test_every_node_lists_and_selects(cluster, node, monkeypatch):
    monkeypatch.setenv("VSYNC_URL", cluster[node].url)
    assert sorted(names("dlm ls --waiting --fresh")) == [LONG] * 8 + ["z"]
    assert names("dlm ls --waiting --node c") == names("dlm ls --space @ --node 3") == ["z"]
    assert names(f"dlm ls --space @ --pid {os.getpid()}") == [LONG, "z"]
    assert names(f"dlm ls --space @ --pid {os.getpid() + 1}") == names("dlm ls --waiting --space default") == []
    assert f"a/{os.getpid()}:EX {LONG}" in run("dlm ls z --waiting")
    waited = [row["waited_s"] for row in json.loads(run("dlm ls --waiting --json"))["waits"]]
    assert waited == sorted(waited, reverse=True)
    assert "the longest 2 of 9 waits" in run("dlm ls --waiting --limit 2")
    assert "there is no node 'x'; the nodes are a, b, c" in run("dlm ls --node x")


def test_a_lock_of_another_node_is_listed_from_its_grant_to_its_release(cluster):
    with dlm.connect(cluster["b"].url) as there, dlm.connect() as here:
        for name in map("job/{}".format, range(20)):
            held = there.acquire(name, timeout=60)
            assert f"b/{os.getpid()}" in run(f"dlm ls {name} --fresh")
            since = here.holders(name)[0].since_us
            if name.endswith("0"):
                assert here.try_lock(name) is None
            assert here.holders(name)[0].since_us == since
            held.release(wait=True)
            assert names("dlm ls job/ --fresh") == []


def tables(text):
    """Return the lines that have columns: two gaps, or more."""
    return [line for line in text.splitlines() if re.search(r"\S  +\S.*  \S", line) and "=" not in line]


@pytest.mark.parametrize("line", ["dlm ls --space @", "dlm show @ --space @", "dlm space ls", "vsync groups"])
def test_a_pipe_gets_the_same_whatever_the_terminal_is(line, monkeypatch):
    def settled():
        monkeypatch.setenv("COLUMNS", "30")
        narrow = run(line, LONG)
        monkeypatch.setenv("COLUMNS", "1000")
        return narrow == run(line, LONG) == run(line, LONG, "terminal")

    until(settled, "the same output")  # unused names are given back meanwhile
    assert LONG in run(line, LONG)


def test_the_tables_of_all_commands_fit_a_terminal_and_are_whole_in_a_pipe():
    """The last test, as some commands change the cluster. ``test_odd_names`` sees that the list has all."""
    cut = set()
    run("dlm record recording --seconds 0")
    showing = ["dlm replay recording --state --space @", "dlm ls --waiting", *all_commands.SHOWING]
    for line in showing + all_commands.OTHERS:
        name = LONG if line in showing else all_commands.ODD
        shown = re.sub(r"\x1b\[[\d;]*m", "", run(line, name, "terminal"))  # bold type takes no room
        if not tables(shown) or line.startswith("vsync watch"):  # that prints lines of a log
            continue
        assert max(map(width_of, tables(shown))) <= 80, f"{line}\n{shown}"
        piped = run(line, name)
        assert not re.search(r"\x1b|\.\.\.|\| cat", piped), f"{line}\n{piped}"
        if piped.count(LONG) > shown.count(LONG) and not line.startswith("vsync top"):
            assert "to see all" in " ".join(shown.split()), f"{line}\n{shown}"
            cut.add(line)
    assert cut >= {"dlm ls --space @", "dlm history @ --space @", "vsync groups"}
