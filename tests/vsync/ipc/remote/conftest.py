import pytest

from vsync.ipc.remote.key_changes import add_key


@pytest.fixture
def files(tmp_path):
    """A key list, and the client key that it admits."""
    paths = tmp_path / "clients.keys", tmp_path / "web.key"
    add_key(paths[0], "web", 1000, 1000, paths[1])
    return paths
