"""All nodes crash and lose their files, while the only surviving member is disconnected."""

import pytest

from tests.vsync.scenarios.test_forgotten_epoch import world as world
from vsync.errors import StateLost
from vsync.ipc.reply import Reply
from vsync.replication import recovery


@pytest.mark.parametrize("has_missed_a_write", [True, False])
def test_a_loss_is_reported_even_if_the_only_record_was_in_a_lost_file(world, monkeypatch, has_missed_a_write):
    monkeypatch.setattr(recovery, "RETURNING_S", 1)
    survivor, writer = world.join(1), world.join(2)
    world.write(survivor, 1)
    if not has_missed_a_write:
        world.exit(writer)
        world.cluster.advance(1)
    world.cut(survivor)
    if has_missed_a_write:
        world.write(writer, 2)
        writer.end()
        world.cluster.advance(1)
    world.crash_all(files=None)
    world.reconnect(survivor)
    world.cluster.run_until(lambda: survivor.member.current, 20)
    errors = []
    for _ in range(2):
        survivor.driver.calls.start(None, (read := Reply()).settle)
        world.cluster.run_until(read.done, 20)
        errors.append(read.error and type(read.error))
    assert (errors, survivor.log.entries) == ([StateLost if has_missed_a_write else None, None], [1])
