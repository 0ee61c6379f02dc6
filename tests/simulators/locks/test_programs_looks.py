"""The checker counts conversions as the library's documented rule does."""

from dlm.client.session.core.states import FORGOTTEN_AFTER_US
from tests.lab.locks.programs.late.looks import Looks

CONVERTED_AT = FORGOTTEN_AFTER_US // 2


def converted_after_a_suspension(is_stronger):
    looks = Looks()
    looks.saw("task", 1, is_valid=False)
    looks.converted(CONVERTED_AT, is_stronger)
    return looks


def test_a_conversion_to_a_weaker_mode_only_restarts_the_time():
    looks = converted_after_a_suspension(is_stronger=False)
    assert not looks.may_be_forgotten(FORGOTTEN_AFTER_US + 1)
    assert looks.may_be_forgotten(CONVERTED_AT + FORGOTTEN_AFTER_US)


def test_a_conversion_to_a_stronger_mode_is_a_look():
    assert not converted_after_a_suspension(is_stronger=True).may_be_forgotten(CONVERTED_AT + FORGOTTEN_AFTER_US)
