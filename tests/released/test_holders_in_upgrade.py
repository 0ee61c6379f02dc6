"""A refusal names the holder, whichever release the nodes and the client have."""

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, last_release

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]

ASK = """
import dlm, sys
with dlm.connect(sys.argv[1]) as locks:
    locks.acquire("ready", timeout=40).release()
    try:
        locks.acquire("job", timeout=0)
    except dlm.LockTimeout as error:
        print([holder.program for holder in error.holders], locks.try_lock("job"))
"""


def test_a_refusal_is_understood_across_releases(mixed, old, today):
    with dlm.connect(mixed.url("a"), name="backup") as locks, locks.lock("job", timeout=LIMIT_S):
        for library, node in ((today, "a"), (today, "b"), (old, "b")):
            with python("-c", ASK, mixed.url(node), env=library.env, cwd=mixed.folder) as process:
                assert process.stdout.read() == "['backup'] None\n"
