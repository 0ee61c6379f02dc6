"""A remote holder that waits for a busy node costs little."""

from dlm.client.session.keeping.moves import LONGEST_PAUSE_S
from tests.dlm.keeping import KeepStage

WAIT_S = 2 * LONGEST_PAUSE_S


def test_the_keeper_does_not_retry_while_an_attempt_to_connect_is_in_flight():
    stage = KeepStage(keep_s=3 * WAIT_S)
    program, held = stage.holder()
    connection, retries = program.client._connection, []
    connect, dial_soon = connection.new_channel, connection.dial_soon

    async def slowly():
        await program.process.sleep(int(WAIT_S * 1e6))
        return await connect()

    connection.new_channel, connection.dial_soon = slowly, lambda: (retries.append(1), dial_soon())
    program.reset(goes_to=2)
    stage.until(lambda: {lock.key[0] for lock in stage.kept()} == {2}, WAIT_S + LONGEST_PAUSE_S / 2)
    assert held.valid
    assert len(retries) <= 5
