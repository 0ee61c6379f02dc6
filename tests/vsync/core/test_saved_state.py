"""A saved file is used only if it is intact, and belongs to this node and its last ring."""

import pytest

from vsync.core import saved_state
from vsync.core.saved_state import Stamp, UnusableFile, content_of, file_pieces

STAMP = Stamp("prod", 77, 2, 1000)
FILE = b"".join(file_pieces(STAMP, [b"lock", b"", b" table"]))


def test_the_content_comes_back():
    assert content_of(FILE, STAMP) == b"lock table"


def test_format_1_does_not_change():
    stored = bytes.fromhex(
        "7673796e632d73617665640a00010000000b94a470726f644d02cd03"
        "e86c6f636b207461626c6545412789f03a40bc0c6a8d25829b8748"
    )
    assert stored == FILE
    assert content_of(stored, STAMP) == b"lock table"


def test_every_truncation_and_every_altered_byte_is_noticed():
    truncated = [FILE[:size] for size in range(len(FILE))]
    altered = [FILE[:at] + bytes([FILE[at] ^ 1]) + FILE[at + 1 :] for at in range(len(FILE))]
    for file in (*truncated, *altered, FILE + b"\n", bytes(len(FILE))):
        with pytest.raises(UnusableFile, match="corrupt"):
            content_of(file, STAMP)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"cluster": "test"}, "another cluster"),
        ({"cluster_id": 78}, "another cluster"),
        ({"node": 3}, "another node"),
        ({"ring_seq": 1001}, "outdated"),
        ({"ring_seq": 999}, "outdated"),
    ],
)
def test_a_file_with_another_stamp_is_refused(change, reason):
    with pytest.raises(UnusableFile, match=reason):
        content_of(FILE, STAMP._replace(**change))


def test_a_file_of_a_later_release_is_refused(monkeypatch):
    with monkeypatch.context() as later:
        later.setattr(saved_state, "VERSION", saved_state.VERSION + 1)
        file = b"".join(file_pieces(STAMP, [b"table"]))
    with pytest.raises(UnusableFile, match="format 2"):
        content_of(file, STAMP)
