"""The format of a backup, and the ring number that a restore derives from it."""

from dataclasses import replace

import pytest

from tests.vsync.key_stores import FULL, PEM
from vsync.errors import ConfigError
from vsync.helpers.clock import EPOCH_2024_S
from vsync.keystore.backup import Backup, FormerNode, read_backup
from vsync.settings import INIT_SETTINGS
from vsync.setup.restore import first_ring

CLOCK = 1_000_000
NODES = (FormerNode("a", ("10.0.0.1:7410", "10.1.0.1:7410")),)
BACKUP = Backup(EPOCH_2024_S + CLOCK, "shop", "udp", 1400, CLOCK, INIT_SETTINGS, NODES, PEM, FULL.clients)
TEXT = BACKUP.text()


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r", " ", "\n    "])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_backup_survives_other_line_ends_and_encodings(tmp_path, line_end, encoding):
    (tmp_path / "saved").write_bytes(TEXT.replace("\n", line_end).encode(encoding))
    assert read_backup(tmp_path / "saved") == BACKUP


def test_every_changed_letter_and_every_cut_is_noticed():
    for at in range(TEXT.index("-\n") + 2, TEXT.index("-----END") - 4):
        for damaged in (TEXT[:at], TEXT[:at] + ("A" if TEXT[at] != "A" else "B") + TEXT[at + 1 :]):
            with pytest.raises(ValueError, match="corrupt or incomplete"):
                Backup.parse(damaged)


@pytest.mark.parametrize(
    ("text", "cause"),
    [("", "not a backup"), (TEXT * 2, "several backups"), (TEXT.replace("BACKUP 1", "BACKUP 2"), "format 2")],
    ids=["empty", "appended", "later release"],
)
def test_a_refusal_names_its_cause(tmp_path, text, cause):
    (tmp_path / "saved").write_text(text)
    with pytest.raises(ConfigError, match=cause):
        read_backup(tmp_path / "saved")


def test_the_repr_has_no_secret():
    assert PEM not in repr(BACKUP)


@pytest.mark.parametrize("ring_seq", [5, CLOCK, 2 * CLOCK])
def test_a_restore_begins_above_the_backup_the_clock_and_an_earlier_restore(ring_seq):
    backup = replace(BACKUP, ring_seq=ring_seq)
    for clock in (1, CLOCK, 3 * CLOCK):
        assert first_ring(backup, clock) > max(ring_seq, clock)
    assert first_ring(backup, CLOCK + 60) == first_ring(backup, CLOCK) + 60
