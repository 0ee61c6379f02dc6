"""The live cases of the gate assume nothing about speed."""

import re

import pytest

from tests.tiers.project import passes


@pytest.mark.live
@pytest.mark.timeout(3600)
def test_the_smoke_tests_pass_if_a_daemon_is_paused_beyond_the_default_token_timeout():
    output = passes("-m", "smoke", "--fork", "--stall", "1.3")
    assert int(re.search(r"a daemon was paused during (\d+) tests", output)[1]) >= 10
