"""Client keys, settings and the operator's word that a release has stored; remote clients between releases."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

import dlm
import vsync
from tests.released.cluster import COMPLETE, LIMIT_S, SIXTH, Cluster, Package, has_operator_rights, later_releases
from tests.waiting import until

pytestmark = pytest.mark.live

#: The last fencing token that each stored cluster issued, and its keep time.
STORED_FENCE = {
    "4fc77d6": 404448381545492486,
    "68a3f4d": 405058524599549953,
    "e4889033": 406060407325720575,
    "74ccb8c2": 406984753007296538,
    "62f31b4c": 407899529501736961,
}
STORED_KEEP_MS = {"4fc77d6": 0, "68a3f4d": 12000, "e4889033": 12000, "74ccb8c2": 12000, "62f31b4c": 90000}
STORED_LEASE_MS = {"62f31b4c": 7000}


@pytest.mark.parametrize(
    ("release", "daemons"),
    [*((each, "today") for each in COMPLETE[:0:-1]), (SIXTH, "old")],
    indirect=["release"],
    ids=lambda value: getattr(value, "name", value),
)
def test_stored_keys_serve_clients_of_both_releases(
    release: Path, old: Package, today: Package, daemons: str
) -> None:
    """Two nodes run. Only by the stored votes and setting is their view what it is."""
    with Cluster(release) as cluster:
        for name, config in (("a", "remote.toml"), ("b", "cluster.toml")):
            cluster.start(name, old if daemons == "old" else today, config)
        assert [status["votes"] for status in cluster.together("ab")] == [3, 3]
        with vsync.connect(cluster.url("b")) as session:
            settings = session.settings()["settings"]
        assert settings["timing.lease_ms"] == STORED_LEASE_MS.get(release.name, 3000)
        assert settings.get("timing.keep_ms", 0) == STORED_KEEP_MS[release.name]
        cluster.calm_down("ab")
        fences = [STORED_FENCE[release.name]]
        for client in (old, today):
            for url in (cluster.remote_url(), cluster.url("b")):
                done = client.run("dlm", "run", "-u", url, "-w", "30", "x", "--", "sh", "-c", "echo $DLM_FENCE")
                assert done.returncode == 0, done.stderr
                fences.append(int(done.stdout))
        assert fences == sorted(set(fences))
        with pytest.raises(dlm.DLMError, match="revoked"):
            dlm.connect(cluster.remote_url("revoked.key"))
        assert not has_operator_rights(cluster.remote_url())
        if (release / "operator.key").exists():
            assert has_operator_rights(cluster.remote_url("operator.key"))
        assert "state_repaired" not in cluster.logs()


@later_releases
def test_the_stored_word_stays_in_force(release: Path, today: Package) -> None:
    """By their files alone x and y would wait for z. That node comes with an older word, which changes nothing."""
    with Cluster(release, part="manual") as cluster:

        def word(at: str = "x") -> dict[str, object]:
            return json.loads(today.run("vsync", "view", "--json", "-u", cluster.url(at)).stdout or "{}")

        for name in "xy":
            cluster.start(name, today)
        cluster.calm_down("xy")
        with dlm.connect(cluster.url("y")) as locks, locks.lock("x", timeout=LIMIT_S) as held:
            assert held.valid
        cluster.start("z", today)
        until(lambda: word("z").get("word") == 2, "z has the word")
        cluster.together("xy")  # z is a member for one round only
        assert word().items() >= {"word": 2, "named": ["x", "y"], "not_named": ["z"], "primary": True}.items()
