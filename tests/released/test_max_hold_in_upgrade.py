"""The hold limit in a cluster in which node a still runs a release without it."""

import subprocess

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, last_release

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


def test_an_old_node_refuses_the_limit_instead_of_ignoring_it(mixed):
    with dlm.connect(mixed.url("a")) as locks:
        with pytest.raises(dlm.NotSupported):
            locks.acquire("refused", max_hold=60)
        locks.acquire("refused", timeout=LIMIT_S).release()
    words = "run", "--url", mixed.url("a"), "--max-hold", "1m", "refused", "echo", "ran"
    with python("-m", "dlm", *words, stderr=subprocess.PIPE) as run:
        output, said = run.communicate(timeout=LIMIT_S)
    assert (run.returncode, output) == (125, "")
    assert "upgrade" in said


def test_the_limit_of_an_upgraded_node_frees_the_lock_for_a_client_of_an_old_node(mixed):
    with dlm.connect(mixed.url("b")) as holder, dlm.connect(mixed.url("a")) as rival:
        held = holder.acquire("limited", max_hold=1, timeout=LIMIT_S)
        with rival.lock("limited", timeout=LIMIT_S):
            assert (held.valid, held.lost.reason) == (False, "max_hold")
