"""The declaration that a cluster is new. ``tests/dlm/table/copies/test_keep_time_lost_disks.py`` has its effect."""

import pytest

from vsync.config.new_cluster import VALID_US, VARIABLE, declaration, take_declaration

NOW = 1_800_000_000_000_000


def test_a_declaration_is_used_once():
    environment = declaration(NOW)
    assert take_declaration(environment, NOW + 1)
    assert not take_declaration(environment, NOW + 1)


@pytest.mark.parametrize("value", ["", "1", "true", str(NOW - VALID_US), str(NOW + 1)])
def test_a_fixed_value_in_a_unit_or_a_manifest_declares_nothing(value):
    assert not take_declaration({VARIABLE: value}, NOW)
