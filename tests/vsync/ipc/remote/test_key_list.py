"""The fingerprint of a key list, and the remedies for one that cannot be used."""

import hashlib

import pytest

from tests.vsync.hand_saved import FORMS, save_again
from vsync import ConfigError
from vsync.ipc.remote.key_list import ClientKey, KeyList, read_key_list


@pytest.mark.parametrize("form", FORMS)
def test_the_fingerprint_is_that_of_the_file_as_it_was_written(files, form):
    written = hashlib.sha256(files[0].read_bytes()).hexdigest()[:12]
    save_again(files[0], form)
    assert read_key_list(str(files[0]))[0].fingerprint == written


@pytest.mark.parametrize("lost", [1, 10, 100, 700])
def test_a_part_of_a_list_is_refused(files, lost):
    files[0].write_text(files[0].read_text().rstrip()[:-lost])
    with pytest.raises(ConfigError, match=r"clients\.keys"):
        read_key_list(str(files[0]))


def test_the_hashed_text_is_that_of_the_last_release():
    """Nodes of two releases compare their fingerprints during a rolling upgrade, so do not update this test."""
    keys = KeyList("PEM\n", (ClientKey("web", 1, 2, "2026-12-27", b"\xab\xcd"),))
    assert keys.text() == (
        "# Written by vsync clients. Keep it secret, and the same on all nodes.\nversion = 1\n"
        '\n[[clients]]\nname = "web"\nuid = 1\ngid = 2\nmade = "2026-12-27"\ncertificate = "abcd"\n'
        '\n[node]\npem = """\nPEM\n"""\n'
    )
    assert keys.fingerprint == "604bd34aad73"
