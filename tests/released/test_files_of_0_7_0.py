"""The files of 0.7.0 are read whole, without a daemon. ``test_stored_by_0_7_0.py`` runs the nodes on them."""

import contextlib
import queue
import shutil

import pytest

import vsync
from dlm.table.copies.recording import Replay, read
from dlm.table.copies.saved_table import SavedTable
from dlm.table.copies.stored_facts import STORE
from dlm.table.facts import DOUBT
from dlm.table.messages import key_of
from dlm.table.table import Table
from tests.released import samples_of_0_7_0 as samples
from tests.released.cluster import EIGHTH, LIMIT_S
from tests.released.contents import facts_in
from tests.released.samples_of_0_7_0 import BACKUP, CHOSEN, KILLED, OWNER, STOPPED
from tests.released.stored_hosts import unpack
from tests.vsync.backup.files import read_backup
from tests.vsync.memory_nodes import Nodes
from vsync.cluster.keystore.folder import Folder
from vsync.core import flight_recorder
from vsync.core.saved_state import stamp_and_content
from vsync.replicas.admin import ImportOptions, import_state, list_states
from vsync.runtime.storage.state_directory import StateDirectory
from vsync.services.states.catalog import Catalog
from vsync.store import blocks

JOB, COUNTER = 1 << 32, 2 << 32  #: the kinds of pins, which are stored together with the user


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    """A function that returns the folder of a sample. They are large, so the tests share them."""
    root = tmp_path_factory.mktemp("samples")

    def unpacked(part):
        if not (root / part).exists():
            unpack(EIGHTH, part, root / part)
        return root / part

    yield unpacked
    shutil.rmtree(root)


def opened(state):
    stored = Folder(state).read()
    return contextlib.closing(
        StateDirectory(state, *((stored.cluster, stored.node) if stored else ("embedded", 1)))
    )


def values_of_pins(rows):
    return {key: value for key, (_, value) in facts_in(rows)["pins"].items()}


def counter_key(space, name):
    return key_of(space, f"{name}/counter".encode())


def check_facts(rows, stage):
    found = facts_in(rows)
    counters = {("default", name): value for name, value in samples.counters(stage).items()}
    counters["größe", "sample/pages"] = 1000
    wanted = {counter_key(*place): (COUNTER | OWNER, b"%d" % value) for place, value in counters.items()}
    for (space, name), record in samples.job_records(stage).items():
        wanted[key_of(space, name.encode())] = JOB | OWNER, record
    assert {key: found["pins"].get(key) for key in wanted} == wanted
    groups = [key_of("default", b"tooz/group/" + name) for name in (b"\x00\xffraw", b"workers")]
    assert sorted(found["pins"].keys() - wanted.keys()) == groups
    assert found["spaces"].pop("default")["lock_delay_ms"] == 250
    options = "uid", "permissions", "value_limit", "lock_delay_ms", "answer", "recovery"
    assert {name: tuple(row[key] for key in options) for name, row in found["spaces"].items()} == samples.SPACES


@pytest.mark.parametrize(
    ("part", "node", "stage"),
    [
        ("killed", "p", KILLED),
        ("killed", "q", KILLED),
        ("killed", "r", BACKUP),  # it was killed first
        ("stopped", "p", STOPPED),
        ("stopped", "q", STOPPED),
    ],
)
def test_a_node_has_all_facts_and_all_blocks_of_its_states(unpacked, part, node, stage):
    """The last writes of a killed node are only in the files ``*.db-wal``."""
    with opened(unpacked(part) / node / "state") as directory:
        facts, states = directory.open_store(STORE), directory.open_store("states")
        assert facts.stamp.is_binding
        assert states.stamp.is_binding
        check_facts(facts.rows, stage)
        catalog = Catalog(states.rows)
        assert {
            name: (each.access.permissions, each.version) for name, each in catalog.states.items()
        } == samples.STATES
        assert {(each.access.uid, catalog.why_lost(name)) for name, each in catalog.states.items()} == {(OWNER, "")}
        assert [len(catalog.states[name].checkpoints) for name in ("sample/dict", "sample/journal")] == [2, 2]
        results = queue.SimpleQueue()
        for key in catalog.block_keys():
            directory.opened_stores["states"].put(blocks.ReadBlock("states", key), results.put)
            assert blocks.key_of(blocks.place_of(key), results.get(timeout=LIMIT_S)) == key


def test_the_saved_table_has_its_kept_locks(unpacked):
    table = Table(1)
    _, content = stamp_and_content((unpacked("stopped") / "p/state/dlm.saved").read_bytes())
    list(SavedTable(content).load(table))
    assert {lock.fence for lock in table.waits.kept} >= {*CHOSEN["held"], CHOSEN["term"]}


def test_an_upgraded_node_has_the_facts_and_the_generation_of_its_former_release(unpacked):
    with opened(unpacked("upgraded") / "p/state") as directory:
        pins, catalog = (
            values_of_pins(directory.open_store(STORE).rows),
            Catalog(directory.open_store("states").rows),
        )
    assert pins[key_of("default", b"sample/nightly")] == b"ran 2027-01-05T11:14:23.423702Z at node p"
    assert pins[counter_key("default", "sample/jobs")] == b"42"
    assert catalog.states["sample/dict"].continues == CHOSEN["former_generation"]
    assert not catalog.why_lost("sample/dict")


def test_a_restored_node_remembers_its_doubt(unpacked):
    with opened(unpacked("restored") / "v/state") as directory:
        pins, catalog = (
            values_of_pins(directory.open_store(STORE).rows),
            Catalog(directory.open_store("states").rows),
        )
    assert pins[counter_key("default", "sample/pages")] == b"41"
    assert pins[DOUBT]
    assert catalog.why_lost("sample/dict")


def test_an_embedded_node_has_its_counter_and_its_dictionary(unpacked):
    with opened(unpacked("embedded") / "embedded/state") as directory:
        assert values_of_pins(directory.open_store(STORE).rows) == {counter_key("default", "sample/pages"): b"7"}
        assert Catalog(directory.open_store("states").rows).existing("sample/dict")


def test_the_backup_has_the_settings_the_client_keys_and_the_facts():
    backup = read_backup(str(EIGHTH / "cluster.backup"))
    timers = {"timing.keep_ms": 4000, "timing.token_ms": 3000, "timing.lease_ms": 5000}
    assert backup.settings.by_key().items() >= timers.items()
    assert [(each.name, each.uid) for each in backup.clients] == [("live", OWNER), ("other", 4246)]
    check_facts(backup.stores[STORE], BACKUP)


def test_the_exports_are_imported_whole(unpacked, tmp_path):
    with Nodes(tmp_path, 1) as nodes, vsync.connect(nodes[1]) as client:
        for path in (unpacked("exports") / "exports").iterdir():
            with vsync.connect(nodes[1]) as importer:
                import_state(importer, str(path), ImportOptions(), LIMIT_S)
        samples.check_dictionary_and_journal(client, BACKUP)
        rows, _ = list_states(client, LIMIT_S)
    assert {row["name"]: row["version"] for row in rows} == {"sample/dict": 0, "sample/journal": 2}


def test_the_lock_recording_is_replayed_as_it_was(today):
    rows, torn = read((EIGHTH / "locks.record").read_bytes(), "locks.record")
    replay = Replay(rows, "locks.record")
    replay.run()
    assert not torn
    assert replay.problems == []
    done = today.run("dlm", "replay", EIGHTH / "locks.record")
    assert done.returncode == 0, done.stderr
    for text in ("\nsample/nightly ", "\nsample/licences", "\nsample/election", CHOSEN["recording"], "as it was"):
        assert text in done.stdout + done.stderr


def test_the_flight_recording_is_replayed_or_names_its_release(today):
    file = EIGHTH / "flight.record"
    recording = flight_recorder.Recording.read(file.read_bytes(), file.name)
    assert (recording.head["cluster"], recording.writer) == ("released", "vsync 0.7.0")
    done = today.run("vsync", "record", "replay", file)
    said = done.stdout + done.stderr
    assert "Traceback" not in said
    assert (recording.writer if done.returncode else "every output as it was live") in said
