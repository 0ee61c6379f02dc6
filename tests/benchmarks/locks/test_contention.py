"""What counts as a hand-over of the contended lock."""

from tests.lab.lock_bench.contention import Grant, hand_overs


def test_a_grant_to_the_last_holder_is_no_hand_over():
    one, other = (0, 0), (1, 0)
    grants = [Grant(11, 10, one), Grant(12, 11, one), Grant(14, 12, one), Grant(13, 10, other)]
    found = hand_overs(grants, began=10)
    assert (found.value, found.p99_us) == (2 / 4, 3e6)
