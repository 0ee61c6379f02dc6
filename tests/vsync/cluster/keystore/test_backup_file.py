"""The formats 1 and 2 of a backup, and the ring number that a restore derives from it."""

import base64
import io
import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from tests.vsync.backup.files import read_backup
from tests.vsync.key_stores import FULL, PEM
from vsync import cli
from vsync.cluster.keystore.backup import Backup, FormerNode
from vsync.cluster.setup.restore import first_ring
from vsync.errors import ConfigError
from vsync.helpers.clock import EPOCH_2024_S
from vsync.types.settings import Settings

CLOCK = 1_000_000
NODES = (FormerNode("a", ("10.0.0.1:7410", "10.1.0.1:7410")),)
STORES = {"facts": {b"default": b"options", b"default\0job": b"record"}}
BACKUP = Backup(EPOCH_2024_S + CLOCK, "shop", "udp", 1400, CLOCK, Settings(), NODES, PEM, FULL.clients, STORES)
TEXT = BACKUP.text()


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r", " ", "\n    "])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_backup_survives_other_line_ends_and_a_byte_order_mark(tmp_path, line_end, encoding):
    (tmp_path / "saved").write_bytes(TEXT.replace("\n", line_end).encode(encoding))
    assert read_backup(tmp_path / "saved") == BACKUP


def test_every_changed_letter_and_every_cut_is_noticed():
    for at in range(TEXT.index("-\n") + 2, TEXT.index("-----END") - 4):
        for damaged in (TEXT[:at], TEXT[:at] + ("A" if TEXT[at] != "A" else "B") + TEXT[at + 1 :]):
            with pytest.raises(ValueError, match="corrupt or incomplete"):
                Backup.parse(damaged)


@pytest.mark.parametrize(
    ("text", "cause"),
    [("", "not a backup"), (TEXT * 2, "several backups"), (TEXT.replace("BACKUP 2", "BACKUP 4"), "format 4")],
    ids=["empty", "appended", "later release"],
)
def test_a_refusal_names_its_cause(tmp_path, text, cause):
    (tmp_path / "saved").write_text(text)
    with pytest.raises(ConfigError, match=cause):
        read_backup(tmp_path / "saved")


def test_a_backup_without_rows_has_the_format_that_0_6_0_reads():
    assert Backup.parse(REAL).stores == {}
    assert Backup.parse(REAL).text() == REAL


@pytest.mark.parametrize("rows", [{"text": b""}, {b"key": None}, {b"": b"head"}, [b"key"]])
def test_rows_that_no_store_can_have_are_refused(rows):
    with pytest.raises(ValueError, match="corrupt or incomplete"):
        Backup.parse(replace(BACKUP, stores={"facts": rows}).text())


def test_the_repr_has_no_secret():
    assert PEM not in repr(BACKUP)


@pytest.mark.parametrize("ring_seq", [5, CLOCK, 2 * CLOCK])
def test_a_restore_begins_above_the_backup_the_clock_and_an_earlier_restore(ring_seq):
    backup = replace(BACKUP, ring_seq=ring_seq)
    for clock in (1, CLOCK, 3 * CLOCK):
        assert first_ring(backup, clock) > max(ring_seq, clock)
    assert first_ring(backup, CLOCK + 60) == first_ring(backup, CLOCK) + 60


@pytest.mark.parametrize("text", [json.dumps(TEXT), TEXT.replace("\n", "\n> ")], ids=["JSON", "email"])
def test_a_quoted_backup_is_refused(text):
    with pytest.raises(ValueError, match="use an unaltered copy"):
        Backup.parse(text)


REAL = (Path(__file__).parents[3] / "released/e4889033/managed/cluster.backup").read_text()
PASTED = {
    "whole": REAL,
    "like an option": REAL.partition("\n")[2],
    "one line": REAL.replace("\n", " "),
    "JSON": json.dumps(REAL),
    "base64": base64.b64encode(REAL.encode()).decode(),
    "letters only": "".join(REAL.splitlines()[2:-1]),
}


@pytest.mark.parametrize(
    ("words", "form"),
    [(["restore"], form) for form in PASTED] + [(["restore", "file"], "whole"), (["clients", "ls", "-c"], "whole")],
    ids=str,
)
def test_a_backup_in_place_of_a_path_is_not_printed(words, form, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert cli.run([*words, PASTED[form]]) in (1, 2)
    printed = "".join(capsys.readouterr())
    assert "path" in printed
    assert not [piece for piece in re.findall(r"[A-Za-z0-9]{16}", PASTED[form]) if piece in printed]


def test_a_dash_is_standard_input_unless_it_is_a_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(TEXT.encode())))
    assert read_backup("-") == BACKUP
    (tmp_path / "-").write_text(replace(BACKUP, cluster="other").text())
    assert read_backup("-").cluster == "other"


def test_endless_standard_input_is_refused(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("vsync.backup.file.MAX_MIB", 8)
    with open("/dev/zero") as zeros, pytest.raises(ConfigError, match="larger than the limit"):
        monkeypatch.setattr("sys.stdin", zeros)
        read_backup("-")
