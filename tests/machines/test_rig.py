"""The rig does to its machines what it says."""

import pytest

from tests.machines.programs import two_holders
from tests.machines.rig import MARKS, Rig
from tests.waiting import until

pytestmark = [pytest.mark.long, *MARKS]


def reaches(source, target):
    """No program listens, so a refusal shows that packets pass in both directions."""
    return "refused" in source.run(f"LC_ALL=C timeout 2 bash -c ': < /dev/tcp/{target.address}/9'").err


def test_a_lock_passes_on_after_a_power_loss_and_a_copy_of_the_disk_boots():
    with Rig() as rig:
        a, b, c = rig.cluster()
        assert a.members() == ["a", "b", "c"]
        first = c.hold("job")
        until(first.valid)
        second = a.hold("job")
        c.power_off()
        until(second.valid)
        assert not first.valid()
        assert not c.has_daemon()
        assert first.fences() < second.fences()
        copy = c.clone(address=c.address)
        c.wipe(keep_config=True)
        assert copy.boot()
        rig.together([a, b, copy])
        assert not two_holders(rig.programs)
        assert not second.losses()
        a.kill_daemon()  # that only suspends a lock which is old enough to have a ticket
        until(b.hold("job").valid)
        a.must("vsync start --dir DIR")
        until(second.losses)


def test_partitions_and_firewalls_outlast_a_boot_and_stay_in_their_rig():
    with Rig() as rig, Rig() as other:
        a, b, twin_a, twin_b = (each.add(name) for each in (rig, other) for name in "ab")
        b.renumber("10.7.0.2")
        for cut, repair in (
            (lambda: rig.partition([b]), rig.reconnect),
            (lambda: b.firewall("tcp dport 9"), b.firewall),
        ):
            cut()
            b.power_off()
            b.power_on()
            assert not reaches(a, b)
            until(lambda: reaches(twin_a, twin_b))
            repair()
            until(lambda: reaches(a, b))
    assert not rig.folder.exists()
