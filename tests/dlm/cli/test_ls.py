"""``dlm ls`` and ``Client.ls`` give the same from short rows as from a daemon that has none."""

import pytest

from dlm.cli import main
from dlm.client.session import inspection
from dlm.node.requests.verbs import DLM
from dlm.types.locks import ShortRow
from vsync.flows.flow import run
from vsync.helpers.arguments import Arguments


@pytest.mark.parametrize("node", ["a", "c"])
def test_short_rows_change_no_output(three, name, node, monkeypatch, capsys):
    monkeypatch.setattr("dlm.connect", lambda *_, **__: three.client(node))
    monkeypatch.setattr(inspection, "LS_PAGE", 2)
    first, second, asker = three.client("a"), three.client("b"), three.client(node)
    held = [
        first.acquire_all(f"{name}/1", f"{name}/2", (f"{name}/line\nbreak", "PR"), name.encode() + b"/\xff"),
        second.acquire_all(f"{name}/3", f"{name}/\u9501"),
        first.semaphore(f"{name}/pool", 2).acquire(),
    ]

    def outputs():
        for words in (), ("--json",), ("--limit", "3"), ("--fresh",):
            main(["ls", name, *words])
        short = sum(isinstance(row, ShortRow) for row in run(inspection.find(asker, name, None, False, {})))
        return short, capsys.readouterr().out, asker.ls(name)

    short, *seen = outputs()
    for verb in "ls", "find":  # as in the last release
        monkeypatch.setitem(DLM, verb, Arguments("space prefix contains node pid limit after", "fresh"))
    assert (short, outputs()) == (6, (0, *seen))
    assert all(each.valid for each in held)
