"""Only upgraded nodes name the holder in a refusal. Clients of both releases accept both kinds."""

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import LAST, LIMIT_S, for_releases

pytestmark = [pytest.mark.live, pytest.mark.long, for_releases(LAST)]

TRY = "import dlm, sys; print(dlm.connect(sys.argv[1]).try_lock('job'))"


def test_a_refusal_is_understood_across_releases(mixed, old):
    with dlm.connect(mixed.url("a"), name="backup") as locks, locks.lock("job", timeout=LIMIT_S):
        for node, programs in (("a", []), ("b", ["backup"])):
            with dlm.connect(mixed.url(node)) as rival:
                rival.acquire(f"ready/{node}", timeout=LIMIT_S).release()
                with pytest.raises(dlm.LockTimeout) as caught:
                    rival.acquire("job", timeout=0)
            assert [holder.program for holder in caught.value.holders] == programs
        with python("-c", TRY, mixed.url("b"), env=old.env, cwd=mixed.folder) as process:
            assert process.stdout.read() == "None\n"
