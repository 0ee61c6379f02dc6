"""The join secret, however people save it."""

import pytest

from vsync.errors import ConfigError
from vsync.keystore.join_secret import VARIABLE, read_secret

SECRET = "8f1c2b7a9d3e4f5061728394a5b6c7d8e9f00112233445566778899aabbccdde"
#: Hosts of different releases must derive the same key.
FINGERPRINT = "dfc23461"
SAVED = {
    "plain": SECRET.encode(),
    "newline": f"{SECRET}\n".encode(),
    "windows": f"{SECRET}\r\n\r\n".encode("utf-8-sig"),
    "powershell": f"{SECRET}\r\n".encode("utf-16"),
    "utf-16 without a mark": SECRET.encode("utf-16-le"),
    "quoted": f' "{SECRET}" \n'.encode(),
    "wrapped": f"{SECRET[:40]}\n  {SECRET[40:]}\u00a0\n".encode(),
}


@pytest.mark.parametrize("form", SAVED)
def test_each_way_to_save_it_gives_the_same_key(tmp_path, form):
    (tmp_path / "secret").write_bytes(SAVED[form])
    assert read_secret(tmp_path / "secret", "--secret-file").fingerprint == FINGERPRINT


def test_the_variable_gives_the_same_key_and_a_file_takes_precedence(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, f"'{SECRET}'\r")
    assert read_secret(None, "--secret-file").fingerprint == FINGERPRINT
    (tmp_path / "secret").write_text(SECRET[::-1])
    assert read_secret(tmp_path / "secret", "--secret-file").fingerprint != FINGERPRINT


@pytest.mark.parametrize("text", ["", SECRET[:31], SECRET[:4] * 16, f"\u201c{SECRET}\u201d", f"{SECRET}\0"])
def test_a_weak_or_garbled_secret_is_refused_without_a_quote(tmp_path, text):
    (tmp_path / "secret").write_text(text, encoding="utf-8")
    with pytest.raises(ConfigError) as refusal:
        read_secret(tmp_path / "secret", "--secret-file")
    assert SECRET[:4] not in str(refusal.value)


@pytest.mark.parametrize("path", [None, SECRET, f"{SECRET}\0", "."])
def test_a_missing_secret_is_refused_without_a_quote(monkeypatch, path):
    monkeypatch.delenv(VARIABLE, raising=False)
    with pytest.raises(ConfigError) as refusal:
        read_secret(path, "--secret-file")
    assert SECRET[:4] not in str(refusal.value)


def test_under_sudo_the_error_says_how_to_pass_the_variable(monkeypatch):
    monkeypatch.delenv(VARIABLE, raising=False)
    monkeypatch.setenv("SUDO_USER", "ann")
    with pytest.raises(ConfigError, match=f"--preserve-env={VARIABLE}"):
        read_secret(None, "--secret-file")
