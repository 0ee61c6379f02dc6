"""Format 3 of the backup. ``tests/vsync/cluster/keystore/test_backup_file.py`` has the earlier ones."""

import io
import os
import threading

import pytest

from tests.released.cluster import EIGHTH
from tests.vsync.backup.files import read_backup
from vsync.backup import file
from vsync.backup.file import Writer, open_backup
from vsync.cluster.keystore.backup import Backup
from vsync.errors import ConfigError
from vsync.services.groups.access import Access
from vsync.services.states.catalog import Catalog
from vsync.services.states.state import State
from vsync.store.blocks import key_of
from vsync.store.copies import Stamp
from vsync.types.views import RingId

DATA, STAMP = bytes(range(100)), Stamp(RingId(7, 1), 3)
KEY = key_of((7, 1, 2), DATA)
FACTS = {b"default": b"options", b"\0job": b"record"}
STATES = {b"slog": State(Access(1, 2, 0o600)).encode(), b"b" + KEY: b"\x93\xa3log\xc4\x00\x01"}


def written(blocks=((KEY, DATA),), managed=None):
    writer = Writer(text := io.BytesIO())
    writer.head(1000, "shop/ab", 7, managed)
    writer.rows("facts", FACTS)
    undo = writer.mark()
    writer.rows("facts", {b"undone": bytes(500)})
    undo()
    for block in blocks:
        writer.block(*block)
    writer.rows("states", STATES)
    writer.end("no quorum", [("facts", None, ""), ("states", STAMP, "partial")])
    return text.getvalue()


TEXT = written()


def check(path):
    with open_backup(path) as saved:
        facts, states = saved.stores["facts"], saved.stores["states"]
        assert (saved.made, saved.cluster, saved.own_copy, saved.managed) == (1000, "shop/ab", "no quorum", None)
        assert (facts.stamp, facts.rows, facts.gaps) == (None, FACTS, "")
        assert (states.stamp, states.rows, states.gaps) == (STAMP, STATES, "partial")
        assert [states.read_block(key) for key in (*Catalog(states.rows).block_keys(), b"other")] == [DATA, None]


@pytest.mark.parametrize("line_end", [b"\n", b"\r\n", b"\r", b" ", b"\n    "])
def test_a_backup_survives_other_line_ends_and_a_byte_order_mark(tmp_path, monkeypatch, line_end):
    monkeypatch.setattr(file, "_PIECE", 100)
    (tmp_path / "saved").write_bytes(b"\xef\xbb\xbf" + TEXT.replace(b"\n", line_end))
    check(tmp_path / "saved")


def test_blocks_can_be_read_from_standard_input_and_from_a_pipe(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(file, "_PIECE", 100)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(TEXT)))
    check("-")
    os.mkfifo("pipe")
    threading.Thread(target=(tmp_path / "pipe").write_bytes, args=(TEXT,), daemon=True).start()
    check("pipe")


def test_a_changed_letter_a_cut_and_a_missing_portion_or_block_are_noticed(tmp_path):
    portions = TEXT.split(b".\n")
    altered = [written(blocks=()), written(blocks=[(KEY, DATA[::-1])]), b".\n".join(portions[:2] + portions[3:])]
    for at in range(TEXT.index(b"-\n") + 2, TEXT.index(b".\n-----END"), 7):
        altered.append(TEXT[:at])
        if b"=" not in TEXT[at : at + 3]:  # the last letter before the padding has unused bits
            altered.append(TEXT[:at] + (b"A" if TEXT[at] != ord("A") else b"B") + TEXT[at + 1 :])
    for text in altered:
        (tmp_path / "saved").write_bytes(text)
        with pytest.raises(ConfigError, match="corrupt or incomplete"):
            check(tmp_path / "saved")


def test_portions_of_another_backup_are_noticed(tmp_path):
    (tmp_path / "saved").write_bytes(b".\n".join(TEXT.split(b".\n")[:2] + written().split(b".\n")[2:]))
    with pytest.raises(ConfigError, match="corrupt or incomplete"):
        check(tmp_path / "saved")


def test_two_backups_in_one_file_are_refused(tmp_path):
    (tmp_path / "saved").write_bytes(TEXT * 2)
    with pytest.raises(ConfigError, match="several backups"):
        check(tmp_path / "saved")


def test_a_block_that_has_changed_since_the_file_was_opened_is_not_returned(tmp_path):
    (tmp_path / "saved").write_bytes(TEXT)
    with open_backup(tmp_path / "saved") as saved:
        (tmp_path / "saved").write_bytes(written(blocks=[(KEY, DATA[::-1])]))
        assert saved.stores["states"].read_block(KEY) is None


def test_the_reader_of_format_2_refuses_it_by_its_version():
    with pytest.raises(ValueError, match="format 3"):
        Backup.parse(TEXT.decode())


def test_format_2_has_the_same_interface(tmp_path):
    with open_backup(EIGHTH / "cluster.backup") as saved:
        assert (saved.cluster, saved.own_copy, list(saved.stores)) == ("", "", ["facts"])
        (tmp_path / "saved").write_bytes(written(managed=saved.managed))
    assert read_backup(tmp_path / "saved").clients == saved.managed.clients
