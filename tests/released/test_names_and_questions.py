"""Long names and questions in a cluster whose node a still runs a release without them."""

from __future__ import annotations

import os

import pytest

import dlm
from dlm.cli import main
from tests.released.cluster import LIMIT_S, Cluster, Package, first_release, until

pytestmark = [pytest.mark.live, pytest.mark.long, first_release]

LONG = "long/".ljust(299, "x")


@pytest.mark.parametrize(("holder", "asker"), ["ab", "ba", "aa", "bc"])
def test_fresh_answers_are_true_between_all_releases(mixed: Cluster, holder: str, asker: str) -> None:
    name = holder + asker
    with dlm.connect(mixed.url(holder), name="mine") as mine, dlm.connect(mixed.url(asker)) as other:
        held = mine.acquire(name, timeout=LIMIT_S)
        if asker == "a":
            with pytest.raises(dlm.NotSupported, match="upgrade"):
                other.ls(name, fresh=True)
        else:
            assert [info.fence for info in other.ls(name, fresh=True)] == [held.fence]
        assert [one.program for one in other.holders(name, fresh=True)] == ["mine"]
        assert other.lock(name).locked()
        held.release(wait=True)
        assert not other.lock(name).locked()
        assert other.show(name, fresh=True) is None


def test_selected_lists_beside_an_old_node(mixed: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    for option in ("--waiting", "--pid=1"):
        assert main(["-u", mixed.url("a"), "ls", option]) == 1
        assert capsys.readouterr().err.endswith("upgrade it\n")
    with dlm.connect(mixed.url("a")) as mine, mine.lock("selected", timeout=LIMIT_S):
        for pid in (os.getpid() + 1, os.getpid()):
            assert main(["-u", mixed.url("b"), "ls", "selected", "--fresh", f"--pid={pid}"]) == 0
            assert ("selected" in capsys.readouterr().out) == (pid == os.getpid())


def test_an_old_node_carries_long_names(mixed: Cluster, old: Package, today: Package) -> None:
    """It gets them by messages and by a state transfer, and it gives them to a node that joins."""
    with dlm.connect(mixed.url("b")) as mine:
        held = mine.acquire_all(LONG + "1", LONG + "2", timeout=LIMIT_S)
        for node, package in (("a", old), ("c", today)):
            assert (
                today.run("dlm", "-u", mixed.url("c"), "run", "-n", "-E", "9", LONG + "1", "--", "true").returncode
                == 9
            )
            mixed.leave(node)
            mixed.start(node, package)
            mixed.together()
            until(lambda node=node: LONG + "2" in old.run("dlm", "-u", mixed.url(node), "ls").stdout, "the table")
        with dlm.connect(mixed.url("a")) as at_old, dlm.connect(mixed.url("c")) as other:
            with pytest.raises(dlm.InvalidRequest, match="upgrade it, or shorten"):
                at_old.acquire(LONG + "1")
            at_old.acquire(LONG[:64], timeout=LIMIT_S).release(wait=True)  # another name, private to the old node
            assert other.try_lock(LONG + "1") is other.try_lock(LONG + "2") is None
            other.acquire_all(LONG[:64], LONG + "3", timeout=LIMIT_S).release()
            held.release()
            with other.lock(LONG + "1", timeout=LIMIT_S) as after:
                assert after.fence > held[LONG + "1"].fence
