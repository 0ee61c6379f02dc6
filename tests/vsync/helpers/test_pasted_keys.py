"""A key that stands where a path or a URL belongs is refused with advice, and no message shows it."""

import base64
import json
import re
import sys
import traceback
from pathlib import Path
from urllib.parse import quote

import pytest

import dlm
import dlm.cli
import vsync
import vsync.cli
import vsync.daemon
from vsync.helpers.pasted_keys import is_pasted_key

SAMPLES = Path(__file__).parents[2] / "released/4fc77d6"
FORMS = {
    "whole": lambda text: text,
    "one line": lambda text: text.replace("\n", " "),
    "escaped": lambda text: text.replace("\n", "\\n"),
    "base64": lambda text: base64.b64encode(text.encode()).decode(),
    "secret only": lambda text: re.search(r"MC4CAQAw[A-Za-z0-9+/]+|(?<=vsync-key-1 ).+", text)[0],
}
REMOTE = "vsync://127.0.0.1:1"
CONFIG = '[[nodes]]\nid = 1\nname = "a"\naddress = "127.0.0.1:1"\n[cluster]\nname = "test"\n'


@pytest.fixture(
    params=[(name, form) for name in ("live.key", "clients.keys", "cluster.key") for form in FORMS], ids=str
)
def key(request):
    name, form = request.param
    return FORMS[form]((SAMPLES / name).read_text())


def assert_advice_without(key, message):
    assert "contains a key, not a path" in message
    assert not [piece for piece in re.findall(r"[A-Za-z0-9]{16}", key) if piece in message]


@pytest.mark.parametrize("place", ["option", "quoted option", "whole URL"])
def test_clients_and_commands(key, place, monkeypatch, capsys):
    urls = {"option": f"{REMOTE}?key={key}", "quoted option": f"{REMOTE}?key={quote(key)}", "whole URL": key}
    monkeypatch.setenv("VSYNC_URL", urls[place])
    for connect in (dlm.connect, vsync.connect):
        with pytest.raises((dlm.NotConnected, vsync.NotConnected)) as raised:
            connect()
        assert_advice_without(key, "".join(traceback.format_exception(raised.value)))
    for main, words in ((dlm.cli.main, ["ls"]), (vsync.cli.main, ["status"]), (vsync.cli.main, ["check"])):
        monkeypatch.setattr("sys.argv", ["program", *words])
        with pytest.raises(SystemExit, match=r"^[1-9]"):
            sys.exit(main())
        assert_advice_without(key, "".join(capsys.readouterr()))


@pytest.mark.parametrize("setting", ["key", '[remote]\nlisten = "127.0.0.1:2"\nkeys'])
def test_the_configuration(key, setting, tmp_path, capsys):
    (tmp_path / "vsyncd.toml").write_text(f"{CONFIG}{setting} = {json.dumps(key)}\n")
    assert vsync.daemon.main(["-c", str(tmp_path / "vsyncd.toml"), "-n", "a", "--check-config"])
    assert_advice_without(key, "".join(capsys.readouterr()))


@pytest.mark.parametrize("value", ['["SECRET"]', '{text = "SECRET"}'])
def test_a_list_or_a_table_in_place_of_a_path_is_not_quoted(value, tmp_path, capsys):
    (tmp_path / "vsyncd.toml").write_text(f"{CONFIG}key = {value}\n")
    assert vsync.daemon.main(["-c", str(tmp_path / "vsyncd.toml"), "-n", "a", "--check-config"])
    assert re.search(r"cluster.key: must be a string in quotes, not a (list|table)$", capsys.readouterr().err)


def test_load_key(key):
    with pytest.raises(vsync.ConfigError) as raised:
        vsync.load_key(key)
    assert_advice_without(key, "".join(traceback.format_exception(raised.value)))


def test_a_file_may_have_any_name(tmp_path):
    (path := tmp_path / "vsync-key-1 copy").touch()
    assert not is_pasted_key(str(path))


@pytest.mark.parametrize("words", ["autopilot set --secret-variable", "autopilot set", "autopilot", "up --seeds a"])
@pytest.mark.parametrize("secret", ["8f1c2b7a9d3e4f5061728394a5b6c7d8", "/x1c2b7a9d3e4f50+1728394a5b6c7d8=\r"])
def test_a_usage_error_does_not_quote_a_join_secret(words, secret, capsys):
    assert vsync.cli.run([*words.split(), secret]) == 2
    assert secret[4:16] not in "".join(capsys.readouterr())
