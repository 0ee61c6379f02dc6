"""Configuration and key files as editors, generators and packages leave them."""

from __future__ import annotations

import os
import pwd
import tempfile
from pathlib import Path

import pytest

from tests.live.helpers import run
from vsync.config.file import load
from vsync.errors import ConfigError
from vsync.transport.cluster_key import create_key_file

NODE = '[[nodes]]\nid = {0}\nname = "n{0}"\naddress = "127.0.0.1:{0}"\n'
GOOD = NODE.format(1) + '[cluster]\nname = "x"\n'
DEEP = "more than 32 deep"
WRONG = {
    "no-break space": ("mtu\u00a0= 1500", "line 7, column 4"),
    "zero width": ("[quorum]\nunsafe = tr\u200bue", "line 8, column 10"),
    "typographic quote": ("transport = \u201cudp\u201d", "line 7, column 13"),
    "in a word": ('transport = "udp\u00a0"', r"'udp\\xa0' is not one of"),
    "deep table": ("[dlm" + ".a" * 10_000 + "]", DEEP),
    "deep key": ("a" + ' . "a"' * 100_000 + " = 1", DEEP),
    "deep list": ("a = " + "[" * 10_000 + "]" * 10_000, DEEP),
    "deep inline table": ("a = " + "{a = " * 40 + "1" + "}" * 40, DEEP),
    "digits": ("mtu = " + "9" * 5000, "more than 128 bits"),
    "hexadecimal": ("mtu = 0x" + "f" * 5000, "more than 128 bits"),
    "nan": ("[timing]\nlease_ms = nan", "not between"),
    "many nodes": ("".join(map(NODE.format, range(2, 1001))), "1000 nodes .* the limit is 8192"),
    "huge": (NODE * 100_000, "limit of 4 MiB"),
    "zero in a path": ('key = "a\\u0000"', r"U\+0000"),
    "no home": ('key = "~no-such-user/k"', "no home directory"),
    "second key alone": ('next_key = "k"', "key: is required when next_key is set"),
    "three keys": ('key = "k"\nnext_key = "k"\nprevious_key = "k"', "finish the current key rotation"),
    "one key twice": ('key = "k"\nnext_key = "k"', "the same secret"),
}


@pytest.mark.parametrize("case", WRONG)
def test_a_refusal_names_the_cause(case, tmp_path):
    more, says = WRONG[case]
    create_key_file(tmp_path / "k")
    (tmp_path / "c").write_bytes((GOOD + more).encode())
    with pytest.raises(ConfigError, match=says):
        load(tmp_path / "c", 1)


def test_a_byte_order_mark_and_capital_letters_do_not_matter(tmp_path):
    text = GOOD + 'transport = "UDP"\n[quorum]\npolicy = "Majority"\n'
    (tmp_path / "c").write_text(text, encoding="utf-8-sig", newline="\r\n")
    settings = load(tmp_path / "c")
    assert (settings.transport.kind, settings.cluster.quorum.policy) == ("udp", "majority")


@pytest.mark.live
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can check as another user")
@pytest.mark.parametrize(
    ("of_root", "mode", "state", "code", "says"),
    [
        (True, 0o640, True, 0, "were read as user nobody"),
        (False, 0o600, False, 0, "were read as user nobody"),
        (True, 0o600, True, 1, "as user nobody"),
        (True, 0o644, True, 1, "chmod 640"),
        (False, 0o640, True, 1, "chmod 600"),
    ],
)
def test_root_checks_the_key_as_the_user_of_the_service(of_root, mode, state, code, says):
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        folder = Path(name)
        os.chown(folder, user.pw_uid, -1)
        (folder / "c").write_text(f'{GOOD}key = "k"\n[daemon]\nstate_dir = "{folder if state else folder / "s"}"')
        (folder / "c").chmod(0o644)
        create_key_file(folder / "k")
        os.chown(folder / "k", 0 if of_root else user.pw_uid, user.pw_gid)
        (folder / "k").chmod(mode)
        done = run("vsync.daemon", "--check-config", "-c", folder / "c")
        assert says in done.stdout + done.stderr
        assert done.returncode == code
