"""``vsync view`` and its library calls with real daemons."""

from __future__ import annotations

import asyncio
import json
from contextlib import closing
from pathlib import Path

import pytest

import dlm
import vsync
from tests.timers import LiveCluster
from vsync.cli import run
from vsync.core.flight_recorder import Recording
from vsync.testing.replay import rerun


@pytest.mark.live
@pytest.mark.long
def test_an_operator_leads_three_daemons_through_failures(capsys):
    cluster = LiveCluster(3)
    for node in cluster.nodes:
        node.config.write_text(node.config.read_text() + '\n[quorum]\npolicy = "manual"\n')

    def command(line, at="a"):
        code = run([*line.split(), "--url", cluster[at].url])
        return code, "".join(capsys.readouterr())

    def shows(line, text, at="a"):
        cluster.wait(lambda: text in " ".join(command(line, at)[1].split()), f"vsync {line} does not say {text!r}")

    with cluster:
        with closing(dlm.connect(cluster["a"].url)) as a, closing(dlm.connect(cluster["c"].url)) as c:
            kept, lost = a.acquire("kept", timeout=60), c.acquire("x", timeout=60)
            cluster.kill("c")
            for line in ("view", "status", "check"):
                shows(line, "vsync view set a b")
            assert not kept.valid
            assert command("view")[0] == 3
            assert command("view set a b --after 7")[0] == 1
            code, text = command("view set a b --after 1 --timeout 60 --json")
            assert (code, json.loads(text)["named"]) == (0, ["a", "b"])
            assert a.acquire("x", timeout=60).fence > lost.fence
            cluster.wait(lambda: kept.valid, "the lock is not valid again")
            assert "absent: c" not in command("check")[1]

        cluster.restart("c")
        shows("check", "this node is not on the list", at="c")
        shows("status", "c, not named")
        with vsync.connect(cluster["b"].url) as node:
            assert asyncio.run(node.set_view_async(["a", "b", "c"], after=2, timeout=60))["word"] == 3
            assert asyncio.run(node.word_async())["named"] == ["a", "b", "c"]
            with pytest.raises(TypeError):
                node.set_view("ab")
            path = node.record()["path"]
            assert not rerun(Recording.read(Path(path).read_bytes(), path), path).failure

        for name in "abc":
            cluster.kill(name)
        cluster.restart("a")
        shows("check", "vsync view set a --off b --off c")
        assert "--off" not in command("view")[1] + command("status")[1]
        assert command("view set a")[0] == 1
        assert "List       4  PRIMARY" in command("view set a --off b --off c --timeout 60")[1]
