"""Which holders a refusal names, and how much work that takes."""

from dlm.node import holders
from dlm.protocol.modes import CR, EX, NL, PR, PW
from tests.live.cores import Cores


def with_locks(*modes):
    cores = Cores(1)
    for h, mode in enumerate(modes, 1):
        cores.post(1, "dlm", "lock", 1, h=h, owner=h, name=b"x", mode=mode)
    cores.run(100_000)
    return cores


def named(cores, mode):
    refusal = cores.call(1, "dlm", "lock", 1, h=9999, name=b"x", mode=mode, noqueue=True)
    return [row["mode"] for row in refusal.get("holders", ())]


def test_conflicting_holders_are_preferred():
    assert named(with_locks(NL, CR, CR, CR, PW), PR) == ["PW"]


def test_a_reader_behind_a_waiting_writer_learns_of_some_readers():
    assert named(with_locks(NL, *[PR] * 10, EX), PR) == ["PR"] * holders.MAX_NAMED


def test_the_search_is_bounded():
    assert named(with_locks(*[NL] * (holders.MAX_SCANNED - 1), EX), EX) == ["EX"]
    assert named(with_locks(*[NL] * holders.MAX_SCANNED, EX), EX) == []


def test_a_thousand_waiters_are_not_scanned(monkeypatch):
    class CountedUnits(tuple):
        def __getitem__(self, mode):
            seen.append(mode)
            return super().__getitem__(mode)

    seen = []
    monkeypatch.setattr(holders, "UNITS", CountedUnits(holders.UNITS))
    assert named(with_locks(*[EX] * 1001), EX) == ["EX"]
    assert set(seen) == {EX}
