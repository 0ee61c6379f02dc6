"""The checkers of facts accept what one reliable copy could have told the programs, and nothing else."""

import pytest

from tests.lab.locks.facts.histories import Register, Sum
from vsync.testing.evs_views import Violation


def broken_rule(read, *args):
    with pytest.raises(Violation) as caught:
        read(*args)
    return caught.value.rule


def test_a_confirmed_addition_is_in_every_later_value():
    counter = Sum("c")
    counter.read(1, 0, 5, counter.add(0))
    counter.read(0, 4, 9)  # this read has begun before the confirmation
    assert broken_rule(counter.read, 0, 6, 9) == "FACT-LOST"


def test_an_unconfirmed_addition_must_stay_once_it_has_been_seen():
    counter = Sum("c")
    counter.add(0)
    counter.read(0, 1, 2)
    counter.read(1, 3, 4)
    assert broken_rule(counter.read, 0, 5, 6) == "FACT-LOST"


def test_a_doubled_or_refused_addition_is_noticed():
    counter = Sum("c")
    first, second = counter.add(0), counter.add(0)
    assert broken_rule(counter.read, 2 * first, 0, 1, first) == "FACT-INVENTED"
    counter.refused(second)
    assert broken_rule(counter.read, second, 2, 3) == "FACT-INVENTED"


def test_an_unconfirmed_deletion_excuses_only_one_loss():
    counter = Sum("c")
    counter.delete(0)
    counter.read(1, 1, 2, counter.add(1))
    counter.read(0, 3, 4)
    counter.read(2, 5, 6, counter.add(5))
    assert broken_rule(counter.read, 0, 7, 8) == "FACT-LOST"


def test_a_deleted_counter_does_not_return():
    counter = Sum("c")
    counter.read(1, 0, 1, counter.add(0))
    counter.delete(2).told(3)
    assert broken_rule(counter.read, 1, 4, 5) == "FACT-LOST"


def test_a_replacement_removes_earlier_additions_and_excuses_no_loss_of_its_own():
    counter = Sum("c")
    counter.read(1, 0, 1, counter.add(0))
    amount, replacement = counter.replace(2)
    replacement.told(3)
    counter.read(amount, 4, 5)
    assert broken_rule(counter.read, 1 + amount, 6, 7) == "FACT-LOST"
    assert broken_rule(counter.read, 0, 6, 7) == "FACT-LOST"


def test_a_register_keeps_the_last_value_that_was_told():
    register = Register("r")
    register.change("old", 0).told(1)
    register.change("new", 2)
    register.read(("old",), 3, 4)
    register.read(("new",), 5, 6)
    assert broken_rule(register.read, ("old",), 7, 8) == "FACT-LOST"
    assert broken_rule(register.read, (None,), 7, 8) == "FACT-LOST"
    assert broken_rule(register.read, ("other",), 7, 8) == "FACT-INVENTED"
