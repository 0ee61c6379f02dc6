"""A released node answers the challenge of today's udp transport, and holds up a change of the key."""

from __future__ import annotations

import pytest

from tests.released.cluster import first_release, until
from vsync.cli import run
from vsync.transport.cluster_key import create_key_file


@first_release
@pytest.mark.long
def test_a_released_node_is_a_member_and_is_not_cut_off_by_a_new_key(fresh, old, today, capsys):
    config = fresh.folder / "cluster.toml"
    config.write_text(config.read_text().replace("[cluster]\n", '[cluster]\ntransport = "udp"\n'))
    for name, package in zip("abc", (today, old, today), strict=True):
        fresh.start(name, package)
    fresh.together()
    create_key_file(fresh.folder / "new.key")
    config.write_text(config.read_text().replace("\nkey = ", '\nkey = "new.key"\nprevious_key = '))
    until(lambda: fresh.status("a")["transport"]["links"][0]["state"] == "up", "the link to b")
    assert run(["keys", "reload", "-u", fresh.url("a")]) == 1
    assert "node b has not said which keys it has" in capsys.readouterr().err
