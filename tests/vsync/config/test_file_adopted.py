"""The file of an adopted node, after its ``[[nodes]]`` were deleted."""

import os
from types import SimpleNamespace

import pytest

from tests.vsync.key_stores import STORED
from vsync.cluster.keystore.folder import Folder
from vsync.config.file import load
from vsync.errors import ConfigError
from vsync.runtime.next_start import LOOKS_PER_READ, NextStart


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(nodename="db1.example.org"))
    path = tmp_path / "vsyncd.toml"
    path.write_text(f'[cluster]\nname = "sim"\n[daemon]\nstate_dir = "{tmp_path}/{{node}}"\n')
    return path


def store(file, name, host="127.0.0.1", step=10, **changes):
    moves = {node: (f"{host}:{7400 + node * step}",) for node in STORED.node_list.nodes}
    file.with_name(name).mkdir()
    Folder(file.with_name(name)).write(STORED._replace(node_list=STORED.node_list.moved(moves), **changes))
    return file.with_name(name)


def test_a_node_with_the_full_name_of_its_host_finds_its_state_among_others(file):
    own, other = store(file, "db1.example.org"), store(file, "db2.example.org", node=3)
    assert (load(file).daemon.state_dir, load(file, 3).daemon.state_dir) == (own, other)


def test_a_node_whose_host_was_renamed_finds_its_state(file):
    own = store(file, "former")
    store(file, "former.old"), store(file, "foreign", cluster="other"), store(file, "elsewhere", host="192.0.2.77")
    assert load(file).daemon.state_dir == own


def test_no_state_directory_is_guessed_among_several_or_against_a_given_name(file):
    store(file, "one")
    with pytest.raises(ConfigError, match="two has no key store"):
        load(file, "two")
    store(file, "two", node=3)
    with pytest.raises(ConfigError, match=r"set name under \[node\]"):
        load(file)


def test_a_host_knows_its_admission_even_if_its_file_still_lists_the_nodes(file):
    store(file, "n2")
    tables = [f'[[nodes]]\nid = {n}\nname = "n{n}"\naddress = "127.0.0.1:74{n}0"\n' for n in (1, 2, 3)]
    file.write_text(file.read_text() + "".join(tables))
    assert load(file, 2).cluster._admitted_in == STORED.node_list.added_in(2) > 0


def test_the_next_start_is_judged_by_the_state_directory_of_the_file(file):
    next_start = NextStart(str(file), STORED.node, state_dir=str(store(file, "db1")))
    file.write_text(file.read_text() + '[node]\nname = "another"\n')
    for _ in range(LOOKS_PER_READ):
        next_start.look()
    assert next_start.facts == {"start_fails": True}


@pytest.mark.parametrize(
    ("node", "step", "port"), [(1, 1, None), (2, 1, None), (3, 1, None), (1, 4, "127.0.0.1:7406")]
)
def test_the_default_client_port_is_never_a_port_of_another_node(file, node, step, port):
    store(file, "db1", step=step, node=node)
    assert load(file).cluster.sections.get("remote", {}).get("listen") == port
