"""What status, check and readiness say about the copies of the facts and of the states."""

import shutil
import sqlite3
import threading

import pytest

import dlm
import vsync
from tests.timers import timers
from tests.vsync.memory_nodes import Nodes
from tests.vsync.some_statuses import S, cluster
from tests.waiting import until
from vsync.cli import render, run
from vsync.client.probe import probe
from vsync.client.readiness import missing_copies, why_not_ready
from vsync.monitoring.health import Level, findings
from vsync.monitoring.health.stores import why_not_durable
from vsync.runtime.storage.store_file import StoreFile
from vsync.types.views import ClusterConfig

SOUND = {
    "rows": 1, "has_disk": True, "has_copy": True, "writing_us": 0, "problem": "", "waited_us": 0, "lagging": [],
    "former_release": [], "without_disks": [], "waits_for_copies": False,
}  # fmt: skip


def with_store(status, **store):
    return status | {"stores": {"facts": SOUND | store}}


@pytest.mark.parametrize(
    ("store", "codes"),
    [
        ({}, []),
        ({"writing_us": S // 2}, []),
        ({"writing_us": 5 * S}, ["copy_not_written"]),
        ({"problem": "database or disk is full"}, ["copy_not_written"]),
        ({"has_copy": False}, ["no_copy"]),
        ({"without_disks": [2, 3]}, ["no_state_dir"]),
        ({"waits_for_copies": True, "has_copy": False}, ["waits_for_copies"]),
    ],
)
def test_findings(store, codes):
    assert [each.code for each in findings(with_store(cluster(), **store))] == codes


STATES = {"count": 1, "obstacle": "", "doubt": "", "lost": 0, "missing_blocks": 0, "shortage": "", "full_disks": ""}
LOW = "less than 96 MiB are free"


def with_states(store=None, facts=None, **states):
    status = cluster() | {"stores": {"states": SOUND | (store or {}), "facts": SOUND | (facts or {})}}
    return status | {"services": status["services"] | {"states": STATES | states}}


@pytest.mark.parametrize(
    ("store", "states", "codes"),
    [
        ({}, {}, []),
        ({"writing_us": 5 * S}, {}, ["copy_not_written"]),
        ({"problem": "disk I/O error"}, {"count": 0}, ["copy_not_written"]),
        ({"has_copy": False}, {}, ["no_copy"]),
        ({"has_copy": False}, {"missing_blocks": 3}, ["copy_incomplete"]),
        ({}, {"missing_blocks": 3}, ["copy_incomplete"]),
        ({"waits_for_copies": True, "has_copy": False}, {}, ["waits_for_copies"]),
        ({"problem": LOW}, {"shortage": LOW}, ["disk_low"]),
        ({"problem": LOW}, {"shortage": LOW, "full_disks": "a, b"}, ["states_no_space"]),
        ({"problem": LOW}, {"shortage": LOW, "full_disks": "a, b", "count": 0}, []),
        ({"waited_us": 5 * S, "lagging": [2, 3]}, {}, ["states_stalled"]),
        ({"waited_us": S // 2, "lagging": [2, 3]}, {}, []),
        ({}, {"doubt": "not_binding", "count": 0}, ["states_outdated"]),
        ({}, {"doubt": "disks_lost", "lost": 1}, ["states_outdated"]),
        ({}, {"lost": 1}, ["states_lost"]),
        ({}, {"limits_reached": {}}, []),
        ({}, {"limits_reached": {"states.state_mb": 2000}}, ["states_at_limit"]),
    ],
)
def test_findings_about_states(store, states, codes):
    assert [each.code for each in findings(with_states(store, **states))] == codes


def test_a_fault_of_both_stores_is_one_finding():
    hung = {"writing_us": 5 * S}
    assert [each.code for each in findings(with_states(hung, hung))] == ["copy_not_written"]


def test_a_node_without_its_copy_of_the_states_is_not_ready():
    assert not missing_copies(with_states())
    assert "states" in missing_copies(with_states({"has_copy": False}))
    assert "states" in missing_copies(with_states({"waits_for_copies": True}))


@pytest.mark.parametrize(
    ("states", "words"),
    [
        ({"count": 0}, ""),
        ({"count": 2}, "2 stored; they survive a crash"),
        ({"obstacle": "start b"}, "start b"),
        ({"missing_blocks": 7}, "to fetch: 7"),
        ({"count": 0, "doubt": "overridden"}, "vsync recover"),
    ],
)
def test_what_the_status_says_about_states(states, words, capsys):
    render._states(with_states(**states))
    said = capsys.readouterr().out
    assert words in said
    assert bool(said) == bool(words)


def test_a_new_disk_has_some_time_to_get_its_copy():
    assert findings(with_store(cluster(), has_copy=False) | {"since_us": S}) == []


@pytest.mark.parametrize(
    ("status", "store", "why"),
    [
        (cluster(), {}, ""),
        (cluster(), {"has_disk": False}, ""),
        (cluster(), {"without_disks": [1, 3]}, "without a state_dir on a, c"),
        (cluster([1]), {"has_disk": False}, "without a state_dir"),
        (cluster([1, 1], policy="two_node"), {}, "under the quorum policy two_node"),
        (cluster(policy="none"), {}, "under the quorum policy none"),
    ],
)
def test_when_the_guarantee_is_in_force(status, store, why):
    assert why_not_durable(status, SOUND | store) == why


def test_a_status_without_the_facts_about_hosts_is_enough():
    status = cluster()
    del status["facts"]
    assert why_not_durable(status, SOUND) == ""


class Disks(Nodes):
    """Nodes with the lock service and a socket. Their disks can hang, or be ``full``."""

    def __init__(self, folder, monkeypatch):
        super().__init__(folder)
        self.full, self._works = set(), {peer.node: threading.Event() for peer in self.peers}
        commit = StoreFile._commit

        def faulty(file, *args):
            if threading.current_thread() is file._thread:
                self._works[file._owner[1]].wait()
                if file._owner[1] in self.full:
                    raise sqlite3.OperationalError("database or disk is full")
            commit(file, *args)

        self.repair()
        monkeypatch.setattr(StoreFile, "_commit", faulty)

    def url(self, number):
        return str(self.folder / f"{number}.sock")

    def start(self, number):
        config = ClusterConfig("test", number, self.peers, timers(keep=0))
        files = {"state_dir": self.folder / str(number), "socket": self.url(number)}
        self.running[number] = vsync.Node(config=config, transport=self.hub.transport(number), **files).start()

    def hang(self, number):
        self._works[number].clear()

    def repair(self):
        self.full.clear()
        for works in self._works.values():
            works.set()

    def ready(self, *numbers):
        until(lambda: not any(why_not_ready(probe(self.url(each))) for each in numbers), f"{numbers} to be ready")

    def finding(self, number, code):
        return until(lambda: self.findings(number).get(code), f"the finding {code}")

    def findings(self, number):
        return {each.code: each for each in findings(self[number].status())}


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    with Disks(tmp_path, monkeypatch) as nodes:
        nodes.ready(1, 2, 3)
        yield nodes
        nodes.repair()


@pytest.mark.long
def test_bad_disks_are_named_and_a_majority_of_them_is_critical(nodes):
    nodes.hang(2)
    nodes.full.add(3)
    with dlm.Client(nodes[1]) as locks:
        creating = threading.Thread(target=locks.create_space, args=("new",))
        creating.start()
        stalled = nodes.finding(1, "waits_for_disks")
        assert stalled.level is Level.CRITICAL
        assert "n2, n3" in stalled.cause
        assert "hangs" in nodes.finding(2, "copy_not_written").cause
        assert "disk is full" in nodes.finding(3, "copy_not_written").cause
        assert nodes[2].status()["facts"][1]["disk"]["state"] == "slow"  # which it tells the other nodes
        nodes.repair()
        creating.join()
    until(lambda: "waits_for_disks" not in nodes.findings(1), "the end of the finding")


@pytest.mark.long
def test_a_change_of_votes_is_repeated_while_it_waits_for_disks(nodes, monkeypatch):
    monkeypatch.setattr("vsync.services.nodes.DISK_PATIENCE_US", 700_000)
    nodes.hang(2)
    nodes.kill(3)  # only the disk of node 1 stores the next view
    nodes.together(1, 2)
    with vsync.connect(nodes.url(1)) as client:
        with pytest.raises(vsync.RequestFailed, match="disk of node n2") as refused:
            client.change_nodes("set", 3, votes=0, timeout=2)
        assert refused.value.code == "busy"
        threading.Timer(1, nodes.repair).start()
        assert [row["votes"] for row in client.change_nodes("set", 3, votes=0)["nodes"]] == [1, 1, 0]


@pytest.mark.long
def test_a_new_disk_is_not_ready_until_it_has_its_copy(nodes):
    nodes.kill(3)
    shutil.rmtree(nodes.folder / "3")
    nodes.hang(3)
    nodes.start(3)
    until(lambda: nodes[3].status()["services"]["dlm"]["state"] == "running", "the lock table")
    assert "copy" in why_not_ready(probe(nodes.url(3)))
    command = ["status", "--url", nodes.url(3)]
    assert [run([*command, *words.split()]) for words in ("", "--ready", "--wait 0.1")] == [0, 3, 3]
    nodes.repair()
    assert run([*command, "--ready", "--wait", "30"]) == 0


@pytest.mark.long
def test_the_remedies_for_too_few_copies_lead_to_a_cluster_that_works(nodes, capsys):
    assert run(["status", "--url", nodes.url(1)]) == 0
    assert "survive a crash of all nodes" in capsys.readouterr().out
    for number in (1, 2, 3):
        nodes.kill(number)
    (nodes.folder / "2/facts.db").unlink()
    for number in (1, 2):
        nodes.start(number)
    waiting = nodes.finding(1, "waits_for_copies")
    assert [(step.when, step.command) for step in waiting.steps] == [
        ("", ""),
        ("gone", "vsync bootstrap --override"),
    ]
    assert why_not_ready(probe(nodes.url(1)))
    assert run(["bootstrap", "--url", nodes.url(1)]) == 1
    assert run(["bootstrap", "--override", "--yes", "--url", nodes.url(1)]) == 0
    nodes.ready(1, 2)
    (step,) = nodes.finding(2, "facts_outdated").steps
    assert (step.command, "--from" in step.text) == ("vsync recover", True)
    assert run(["status", "--url", nodes.url(2)]) == 0
    assert "vsync recover" in capsys.readouterr().out
    with vsync.connect(nodes.url(1)) as client:
        until(lambda: client.channel.call("dlm", "accept_loss", {}, 60)["accepted"], "the acceptance")
    until(lambda: "facts_outdated" not in nodes.findings(2), "the end of the finding")


@pytest.mark.long
def test_the_remedies_for_too_few_copies_of_the_states_lead_to_a_state_that_works(nodes):
    with vsync.ReplicatedDict(nodes[1], "d") as shared:
        shared["key"] = 1
    stored = nodes[1].status()["stores"]["states"]["rows"]
    until(lambda: nodes[1].status()["stores"]["states"]["writing_us"] == 0 < stored, "the end of the write")
    for number in (1, 2, 3):
        nodes.kill(number)
    (nodes.folder / "2/states.db").unlink()
    for number in (1, 2):
        nodes.start(number)
    assert "states" in nodes.finding(1, "waits_for_copies").cause
    assert "states" in why_not_ready(probe(nodes.url(1)))
    assert run(["bootstrap", "--override", "--yes", "--url", nodes.url(1)]) == 0
    nodes.ready(1, 2)
    (step,) = nodes.finding(2, "states_outdated").steps
    with vsync.ReplicatedDict(nodes[2], "d") as shared:
        with pytest.raises(vsync.StateLost):
            shared["key"]
        assert run([*step.command.split()[1:], "--yes", "--url", nodes.url(2)]) == 0
    with vsync.ReplicatedDict(nodes[2], "d") as shared:
        assert shared["key"] == 1
    assert "states_outdated" not in nodes.findings(2)


@pytest.mark.parametrize("stays", [False, True])
def test_a_file_that_stays_on_any_node_is_reported(stays):
    status = cluster()
    row = status["facts"][1]
    row["set_aside"] = [{"file": "states.db.unusable", "bytes": 4096, "stays": stays}]
    assert [(each.code, f"of {row['name']} " in each.cause) for each in findings(status)] == [
        ("copy_set_aside", True)
    ] * stays
