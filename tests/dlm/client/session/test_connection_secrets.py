"""The secrets of a real client's kept locks come from the kernel."""

import os

from dlm.client.aio.connections import LoopConnection


def connection():
    return LoopConnection(lambda: None, lambda: None, None, True, "keep")


def test_secrets_are_unpredictable():
    first, second = connection(), connection()
    assert first.random_bytes is os.urandom
    assert first.keeper.new_secret() != second.keeper.new_secret()
