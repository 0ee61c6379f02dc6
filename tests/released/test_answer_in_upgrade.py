"""The setting ``locks.answer`` while a cluster of the last release is upgraded."""

import pytest

import dlm
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


def test_either_release_changes_the_answer_of_all_nodes(mixed, old, today):
    def answers():
        found = set()
        for node in NAMES:
            with dlm.connect(mixed.url(node)) as locks:
                found.add(locks.spaces()[0].answer)
        return found

    with dlm.connect(mixed.url("a")) as locks, locks.lock("plan", timeout=LIMIT_S) as held:
        assert answers() == {"delivery"}
        for command, node, answer in ((old, "b", "stable"), (today, "a", "delivery")):
            done = command.run("vsync", "config", "set", f"locks.answer={answer}", "--url", mixed.url(node))
            assert done.returncode == 0, done.stderr
            mixed.together()
            until(lambda answer=answer: answers() == {answer}, f"the answer {answer} at all nodes")
            assert held.wait_valid(LIMIT_S)
