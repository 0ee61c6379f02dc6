"""``vsync join`` reads an invitation from a terminal."""

import os
import textwrap

import pytest

from vsync.cli.host.setup import _standard_input
from vsync.cluster.keystore.invitation import Invitation
from vsync.errors import ConfigError

INVITATION = Invitation(bytes(4), bytes(16), bytes(32), ("10.0.0.1:7410",))


def pasted(monkeypatch, text):
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal) as stdin:
        keys.write(text.encode())
        monkeypatch.setattr("sys.stdin", stdin)
        return Invitation.parse(_standard_input())


@pytest.mark.parametrize("width", [40, 72, 1000])
@pytest.mark.parametrize("beginning", ["", "vsync join ", "> vsync join\n> "])
def test_a_wrapped_invitation_is_read_to_its_end(monkeypatch, beginning, width):
    assert pasted(monkeypatch, f"{beginning}{textwrap.fill(INVITATION.text(), width)}\n") == INVITATION


@pytest.mark.parametrize("end", ["\n", "\x04"])
def test_an_empty_line_or_ctrl_d_ends_an_incomplete_invitation(monkeypatch, end):
    with pytest.raises(ConfigError, match="incomplete"):
        pasted(monkeypatch, f"{INVITATION.text()[:50]}\n{end}")
