"""What the fuzzer has found in clients, and faults of the same kinds. These tests do not need atheris."""

from __future__ import annotations

import os

import pytest
from msgpack import packb

from dlm.errors import InvalidRequest
from tests.fuzz.client_targets import WELCOME, GroupMessages, ValueBlocks
from tests.fuzz.traffic import ROOT
from vsync.errors import ProtocolError
from vsync.ipc.handshake import welcomed
from vsync.services.groups.messages import BATCH, encode

WELCOMES = [
    {"page": 1.5}, {"lease_us": "x"}, {"session": -1}, {"cluster": None}, {"node": {}},
    {"node": {"id": 2**32, "name": "a"}},
]  # fmt: skip


@pytest.mark.parametrize("change", WELCOMES, ids=str)
def test_a_welcome_of_another_form_is_refused(change):
    with pytest.raises(ProtocolError, match="handshake reply is invalid"):
        welcomed(["welcome", 1, WELCOME | {"page": None} | change], 0)


def test_a_number_as_the_lease_page_closes_no_file_of_the_program(tmp_path):
    with (tmp_path / "file").open("w+b") as file:
        with pytest.raises(ProtocolError):
            welcomed(["welcome", 1, WELCOME | {"page": file.fileno()}], 0)
        os.fstat(file.fileno())


def test_a_welcome_may_have_more_fields():
    welcome = WELCOME | {"page": None, "new": 1}
    assert welcomed(["welcome", 1, welcome], 0) == (welcome, None)


def test_a_value_block_that_no_counter_has_written_is_a_mismatch(tmp_path):
    with pytest.raises(InvalidRequest) as refused:
        ValueBlocks(tmp_path).take(b"\2twelve")
    assert refused.value.code == "mismatch"


def test_a_batch_that_is_no_list_of_messages_reaches_no_program(tmp_path):
    target = GroupMessages(tmp_path)
    for batch in packb([b"a", 1]), packb("ab"), packb({b"a": 1}), packb(1), b"", b"\xc1":
        with pytest.raises(ProtocolError):
            target.take(encode(BATCH, "g", ROOT, batch))
