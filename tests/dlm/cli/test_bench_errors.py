"""``dlm bench`` converts the errors of ``vsync``, and leaves those of ``dlm`` their exit codes."""

from unittest.mock import Mock

import pytest

import dlm
from dlm.cli import bench


@pytest.mark.parametrize("kind", [dlm.NotConnected, dlm.NoQuorum])
def test_an_outage_keeps_its_exception(monkeypatch, tmp_path, kind):
    monkeypatch.setattr(bench, "measure_cluster", Mock(side_effect=kind("unavailable")))
    with pytest.raises(kind):
        bench.run(str(tmp_path / "socket"), 1, False)
