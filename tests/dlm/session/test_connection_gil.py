"""The guarantees assume the GIL, and a program that runs without it is told."""

import logging
import sys

import pytest

import dlm
from dlm.session import connection
from tests.dlm.client.fakes import FakeChannel


@pytest.mark.parametrize(("has_gil", "warnings"), [(True, 0), (False, 1)])
def test_a_program_without_the_gil_is_warned_once(monkeypatch, caplog, has_gil, warnings):
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: has_gil, raising=False)
    connection._warn_without_gil.cache_clear()
    for _ in range(2):
        dlm.Client.over(FakeChannel()).close()
    assert [each.levelno for each in caplog.records if "PYTHON_GIL=1" in each.message] == [
        logging.WARNING
    ] * warnings
