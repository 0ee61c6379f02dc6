"""The setting ``locks.answer`` in a simulated cluster: opting in, restarts, and nodes of the last release."""

from dataclasses import replace

from dlm.node.notices import notices
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.ring.simulator.host import SESSION


class Stage(KeepStage):
    def choose(self, answer):
        self.cluster.disturbed()
        self.cluster[2].request(SESSION, 0, "nodes", "configure", {"settings": {"locks.answer": answer}})
        self.cluster.advance(LEASE_S)

    def answers(self, space="default"):
        """What the tables of the running nodes have."""
        self.cluster.advance(LEASE_S)
        tables = [self.locks.lockers[node.id].table for node in self.cluster if node.up]
        return {table.spaces.get(space).row()["answer"] for table in tables}

    def edit_files(self, **values):
        for node in self.cluster:
            node.config = replace(node.config, **values)
            self.reboot(node.id)

    def reboot(self, *nodes):
        self.crash(*nodes)
        self.start(*nodes)


def test_opting_in_keeps_locks_and_changes_default_and_later_lockspaces():
    stage = Stage()
    program, held = stage.holder(remote=False, keep=False)
    stage.open(program, "early")
    assert stage.answers() == {"delivery"}
    stage.choose("stable")
    stage.open(program, "late")
    assert stage.answers() == stage.answers("late") == {"stable"}
    assert stage.answers("early") == {"delivery"}
    assert held.valid
    assert not notices(stage.locks.lockers[1])


def test_the_setting_survives_a_restart_of_all_nodes_and_spares_a_bystander_the_grace_period():
    stage = Stage()
    stage.choose("stable")
    stage.reboot(1, 2, 3)
    assert stage.answers() == {"stable"}
    stage.cluster.advance(2 * KEEP_S)
    stage.crash(3)
    for node in (1, 2):
        stage.cluster[node].peer_gone(3)
    began = stage.cluster.now
    stage.holder(remote=False)
    assert stage.cluster.now - began < LEASE_S / 2


def test_a_table_that_begins_with_the_options_of_an_outdated_node_is_corrected():
    stage = Stage()
    stage.choose("stable")
    stage.crash(1)
    stage.cluster.advance(2 * LEASE_S)
    stage.choose("delivery")
    stage.crash(2, 3)
    stage.start(1, 2)
    assert stage.answers() == {"delivery"}


def test_a_node_that_missed_the_change_does_not_undo_a_later_choice():
    stage = Stage()
    stage.choose("stable")
    stage.crash(1)
    stage.cluster.advance(2 * LEASE_S)
    stage.choose("delivery")
    stage.cluster[2].request(SESSION, 0, "dlm", "space_set", {"space": "default", "answer": "stable"})
    assert stage.answers() == {"stable"}
    stage.start(1)
    assert stage.answers() == {"stable"}


def test_an_answer_in_the_table_of_a_lockspace_takes_precedence():
    stage = Stage()
    stage.edit_files(sections={"dlm": {"lockspace": {"default": {"answer": "delivery"}, "owned": {"owner": 0}}}})
    stage.choose("stable")
    assert stage.answers() == {"delivery"}
    stage.cluster[2].request(SESSION, 0, "dlm", "space_release", {"space": "owned"})  # the file creates it again
    stage.cluster.advance(LEASE_S)
    stage.reboot(1, 2, 3)
    assert (stage.answers(), stage.answers("owned")) == ({"delivery"}, {"stable"})
