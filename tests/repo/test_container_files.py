"""The commands in the examples for containers. The group ``platforms`` runs the files on the real programs."""

import re

import pytest

from dlm.cli.run.command_line import parse
from tests.repo.pages import ROOT


@pytest.mark.parametrize("file", ["compose/compose.yaml", "kubernetes/worker.yaml"])
def test_the_example_programs_wait_for_their_nodes_forever(file):
    (words,) = re.findall(r"command: \[dlm, run, (.*), --, ", (ROOT / "configs" / file).read_text())
    options, _ = parse([*words.split(", "), "--", "true"])
    assert options.wait_s is None


def test_the_liveness_probe_does_not_depend_on_the_exporter():
    manifest = (ROOT / "configs/kubernetes/vsync.yaml").read_text()
    assert re.findall(r"livenessProbe:\s+(\w+):\s+(.*)", manifest) == [("exec", "command: [vsync, status, --live]")]
