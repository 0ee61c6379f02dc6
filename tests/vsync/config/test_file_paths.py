"""Relative paths begin at the file, and a state that an earlier release has left elsewhere is never overlooked."""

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


@pytest.mark.parametrize("head", [MANAGED, STATIC], ids=["managed", "static"])
def test_paths_begin_at_the_file(places, head):
    etc, work = places
    leave(work / "log")
    leave(work / "s.lock")
    assert paths_of(write(etc, head)) == paths_of(os.path.relpath(etc / "vsyncd.toml")) == within(etc)
    assert paths_of(write(etc, head, state_dir="../up"))[0] == etc.parent / "up"


def test_paths_of_the_command_line_begin_at_the_working_directory(places):
    assert load(write(places[0], STATIC), state_dir="other").daemon.state_dir.absolute() == places[1] / "other"


@pytest.mark.parametrize("head", [MANAGED, STATIC], ids=["managed", "static"])
@pytest.mark.parametrize("trace", ["a.state/record", "a.state/pledge", "a.state/key_store", "a.state.used"])
def test_a_state_that_exists_only_in_the_working_directory_is_refused(places, trace, head):
    etc, work = places
    leave(work / trace)
    (etc / "a.state").mkdir()
    with pytest.raises(ConfigError, match="absolute") as caught:
        paths_of(write(etc, head))
    assert all(str(directory / "a.state") in str(caught.value) for directory in places)
    assert paths_of(write(etc, head, state_dir=work / "a.state"))[0] == work / "a.state"


def test_a_state_below_the_root_directory_is_refused_from_anywhere(places):
    etc, work = places
    leave(work / "state/record")
    with pytest.raises(ConfigError):
        paths_of(write(etc, state_dir=str(work / "state")[1:]))


def test_two_states_are_refused_only_where_the_working_directory_used_to_win(places):
    """For a managed host, the working directory may be that of another node."""
    for directory in places:
        leave(directory / "a.state/record")
    assert paths_of(write(places[0])) == within(places[0])
    with pytest.raises(ConfigError):
        paths_of(write(places[0], STATIC))


@pytest.mark.parametrize("key", ["state_dir", "socket"])
def test_a_new_host_does_not_double_its_directory(places, key):
    (own := places[1] / "n1").mkdir()
    with pytest.raises(ConfigError, match=f'{key}: .* write "x"'):
        paths_of(write(Path("n1"), **{key: "n1/x"}))
    leave(own / "n1/x/record")
    assert paths_of(write(Path("n1"), state_dir="n1/x"))[0] == own / "n1/x"


def test_a_link_to_the_directory_is_no_second_place(places, tmp_path):
    _, work = places
    write(work)
    leave(work / "a.state/record")
    (tmp_path / "link").symlink_to(work)
    assert paths_of(tmp_path / "link/vsyncd.toml") == within(tmp_path / "link")


def test_a_path_may_leave_a_linked_directory_upwards(places):
    etc, work = places
    write(work)
    leave(work / "a.state/record")
    (etc / "link").symlink_to(work / "a.state")
    assert paths_of(etc / "link/../vsyncd.toml") == within(work)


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
    etc, _ = places
    before = load(write(etc, STATIC))
    assert needs_restart(before, load(write(etc, STATIC, **dict(zip(PATHS, within(etc), strict=True))))) == {}


@pytest.mark.parametrize("head", [MANAGED, STATIC], ids=["managed", "static"])
def test_a_socket_does_not_move_away_from_the_clients_of_an_existing_node(places, tmp_path, head):
    etc, work = places
    leave(work / "s.lock")
    file = write(etc, head, state_dir=tmp_path)
    assert paths_of(file)[1] == etc / "s"
    leave(tmp_path / "record")
    with pytest.raises(ConfigError, match=f"socket: .*{work / 's'}.* absolute"):
        paths_of(file)
    leave(etc / "s.lock")
    assert paths_of(file)[1] == etc / "s"
