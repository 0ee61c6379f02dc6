"""Simulated remote programs pay for their handshakes, in the order that the node's admission chooses."""

from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.programs.handshakes import STEPS, ClientPort
from vsync.ipc.remote import handshakes

CROWD = 12
STEP_US = int(LEASE_S * 1e6) // 50


def test_the_clients_of_a_killed_node_move_with_one_handshake_each(monkeypatch):
    monkeypatch.setattr(handshakes, "MAX_PENDING", 2)
    monkeypatch.setattr(handshakes, "TICK_US", STEP_US)
    monkeypatch.setattr("tests.lab.locks.programs.handshakes.TICK_US", STEP_US)
    stage = KeepStage()
    programs = [stage.program(1, remote=True) for _ in range(CROWD)]
    handles = [
        stage.call(each, lambda each=each: each.client.acquire(f"r{each.pid}", keep=True)) for each in programs
    ]
    port = stage.programs.ports[2] = ClientPort(stage.programs.doors[2], STEP_US, stage.programs.met)
    steps, finish_step = [], port._finish_step
    port._finish_step = lambda number: (steps.append(number), finish_step(number))
    for program in programs:
        program.goes_to, program.way = 2, STEP_US  # far away, so that the node could begin more meanwhile
    began = stage.cluster.now
    stage.cluster[1].crash()
    stage.until(lambda: {lock.key[0] for lock in stage.kept()} == {2}, KEEP_S)
    assert all(held.valid for held in handles)
    assert len(steps) == CROWD * STEPS
    assert stage.cluster.now - began >= len(steps) * STEP_US / 1e6
