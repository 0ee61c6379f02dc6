"""Relative paths of a managed host begin at the file, unless its state is under the working directory."""

import os
from pathlib import Path

import pytest

from vsync.config.file import load, load_daemon
from vsync.errors import ConfigError
from vsync.runtime.reload import needs_restart

STATIC = '[cluster]\nname = "x"\n[[nodes]]\nid = 1\nname = "a"\naddress = "127.0.0.1:1"\n[daemon]\n'
MANAGED = '[cluster]\nname = "x"\n[node]\nname = "a"\n[daemon]\n'
PATHS = {"state_dir": "./{node}.state", "socket": "s", "runtime_dir": "run", "log_file": "log"}


@pytest.fixture
def places(tmp_path_factory, monkeypatch):
    """Return the directory of the file, and the working directory."""
    etc, work = tmp_path_factory.mktemp("etc"), tmp_path_factory.mktemp("work")
    monkeypatch.chdir(work)
    return etc, work


def write(directory, head=MANAGED, **paths):
    file = directory / "vsyncd.toml"
    file.write_text(head + "".join(f'{key} = "{text}"\n' for key, text in (PATHS | paths).items()))
    return file


def paths_of(file):
    daemon = load_daemon(str(file), None)
    return [getattr(daemon, key) for key in PATHS]


def within(directory):
    return [directory / name for name in ("a.state", "s", "run", "log")]


def leave(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()


def test_paths_begin_at_the_file(places):
    etc, work = places
    leave(work / "log")
    assert paths_of(write(etc)) == paths_of(os.path.relpath(etc / "vsyncd.toml")) == within(etc)
    assert paths_of(write(etc, state_dir="../up"))[0] == etc.parent / "up"


@pytest.mark.parametrize("has_neighbour", [False, True])
def test_a_file_that_lists_its_nodes_keeps_the_working_directory(places, has_neighbour):
    """A script may start each node of one file in a new directory, and a container in its volume."""
    etc, work = places
    if has_neighbour:
        leave(etc / "s.lock")
    assert paths_of(write(etc, STATIC)) == within(work)


def test_paths_of_the_command_line_begin_at_the_working_directory(places):
    assert load(write(places[0], STATIC), state_dir="other").daemon.state_dir.absolute() == places[1] / "other"


@pytest.mark.parametrize("trace", ["a.state/record", "a.state/pledge", "a.state/key_store", "a.state.used"])
def test_a_node_of_0_5_0_keeps_the_paths_in_its_working_directory(places, trace):
    etc, work = places
    leave(work / trace)
    (etc / "a.state").mkdir()
    assert paths_of(write(etc)) == within(work)


def test_a_node_that_0_5_0_started_in_the_root_directory_is_found_from_anywhere(places):
    etc, work = places
    leave(work / "state/record")
    assert paths_of(write(etc, state_dir=str(work / "state")[1:]))[0] == work / "state"


def test_a_socket_or_a_log_of_0_5_0_stays_beside_an_absolute_state_directory(places):
    etc, work = places
    leave(work / "s.lock")
    leave(work / "log")
    assert paths_of(write(etc, state_dir="/state"))[1] == work / "s"
    assert paths_of(write(etc, state_dir="/state", socket="/s"))[3] == work / "log"


def test_two_states_are_refused(places):
    for directory in places:
        leave(directory / "a.state/record")
    with pytest.raises(ConfigError, match="absolute") as caught:
        paths_of(write(places[0]))
    assert all(str(directory) in str(caught.value) for directory in places)


def test_the_state_beside_another_file_is_never_taken(places):
    """The working directory may be that of another node, or hold the original of a file that was copied."""
    etc, work = places
    write(work)
    leave(work / "a.state/record")
    with pytest.raises(ConfigError, match="absolute"):
        paths_of(write(etc))
    leave(etc / "a.state/record")
    assert paths_of(write(etc)) == within(etc)


def test_a_link_to_the_directory_is_no_second_place(places, tmp_path):
    _, work = places
    write(work)
    leave(work / "a.state/record")
    (tmp_path / "link").symlink_to(work)
    assert paths_of(tmp_path / "link/vsyncd.toml") == within(tmp_path / "link")


def test_a_link_to_the_file_is_no_other_nodes_file(places):
    etc, work = places
    (etc / "vsyncd.toml").symlink_to(write(work))
    leave(work / "a.state/record")
    assert paths_of(etc / "vsyncd.toml") == within(work)


def test_a_chain_of_links_may_pass_through_the_working_directory(places, tmp_path):
    etc, work = places
    (work / "vsyncd.toml").symlink_to(write(tmp_path))
    (etc / "vsyncd.toml").symlink_to(os.path.relpath(work / "vsyncd.toml", etc))
    leave(work / "a.state/record")
    assert paths_of(etc / "vsyncd.toml") == within(work)


def test_a_path_may_leave_a_linked_directory_upwards(places):
    etc, work = places
    write(work)
    leave(work / "a.state/record")
    (etc / "link").symlink_to(work / "a.state")
    assert paths_of(etc / "link/../vsyncd.toml") == within(work)


@pytest.mark.parametrize("names_the_link", [False, True])
def test_two_states_of_a_linked_file_are_refused(places, names_the_link):
    etc, work = places
    link, target = (etc, work) if names_the_link else (work, etc)
    (link / "vsyncd.toml").symlink_to(write(target))
    for directory in places:
        leave(directory / "a.state/record")
    with pytest.raises(ConfigError, match="absolute"):
        paths_of(etc / "vsyncd.toml")


def test_nodes_that_link_to_one_file_keep_their_own_states(places, tmp_path):
    etc, work = places
    for directory in places:
        (directory / "vsyncd.toml").symlink_to(write(tmp_path))
    leave(work / "a.state/record")
    with pytest.raises(ConfigError, match="absolute"):
        paths_of(etc / "vsyncd.toml")
    leave(etc / "a.state/record")
    assert paths_of(etc / "vsyncd.toml") == within(etc)


def test_a_descriptor_has_no_directory(places):
    etc, work = places
    with write(etc).open() as file:
        assert paths_of(f"/dev/fd/{file.fileno()}") == within(work)


def test_a_deleted_working_directory_is_no_obstacle(places):
    etc, work = places
    work.rmdir()
    assert paths_of(write(etc)) == within(etc)


def test_a_short_socket_still_works_in_a_deep_directory(tmp_path, monkeypatch):
    (deep := tmp_path / ("x" * 120)).mkdir()
    monkeypatch.chdir(deep)
    assert load_daemon(str(write(deep)), None).socket == Path("s")


def test_writing_the_same_paths_as_absolute_ones_needs_no_restart(places):
    etc, work = places
    before = load(write(etc, STATIC))
    assert needs_restart(before, load(write(etc, STATIC, **dict(zip(PATHS, within(work), strict=True))))) == {}
