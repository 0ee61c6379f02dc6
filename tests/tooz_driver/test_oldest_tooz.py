"""The driver's tests of locks, groups and leaders, with the oldest tooz that ``pyproject.toml`` allows."""

import pytest

from tests.tiers.project import installed, passes

WORDS = "page or thread or reader or group or partitioner or odd_ids or forked or ipv6"


@pytest.mark.live
@pytest.mark.timeout(900)
def test_the_driver():
    passes("tests/tooz_driver/test_driver.py", "-k", WORDS, PYTHONPATH=str(installed("oldest-tooz")))
