"""Containerfile, Compose file and Kubernetes example, judged by their own tools."""

import json
import os

import pytest

from tests.frameworks.pages import ROOT
from tests.packages.support import COMPOSE_FILE, CONTAINERFILE, MANIFEST, attempt, run

pytestmark = pytest.mark.live  # they need other programs


def test_hadolint(tool):
    run(tool("hadolint"), "--failure-threshold=style", ROOT / CONTAINERFILE)


def test_compose_accepts_its_file_only_with_a_secret(tool, tmp_path):
    command = (
        tool("docker-compose"),
        f"--file={COMPOSE_FILE}",
        f"--env-file={os.devnull}",
        "config",
        "--format=json",
    )
    refused = attempt(*command, env={"HOME": str(tmp_path)})
    assert refused.returncode
    assert "VSYNC_SECRET" in refused.stderr
    done = attempt(*command, env={"HOME": str(tmp_path), "VSYNC_SECRET": "x"})
    assert (done.returncode, done.stderr) == (0, "")
    services = json.loads(done.stdout)["services"].values()
    assert len({each["image"] for each in services}) == 1
    builds = [each["build"] for each in services if "build" in each]  # two builds of one tag would race
    assert builds == [{"context": str(ROOT), "dockerfile": CONTAINERFILE}]


@pytest.mark.parametrize("version", ["1.29", "1.37"])
def test_the_schemas_of_kubernetes(tool, version):
    for path in MANIFEST.parent.glob("*.yaml"):
        output = run(tool("kubernetes-validate"), "--strict", "-k", version, path)
        assert output.count(" passed ") == path.read_text().count("\nkind: "), output
