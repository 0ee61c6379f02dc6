"""Clients and nodes of all releases must compute the same digests."""

import hashlib
import runpy
import sys

import pytest

from vsync.helpers import cpython


@pytest.mark.parametrize("missing", [(), ("_sha2", "_sha256")], ids=["built in", "fallback"])
def test_sha256_is_that_of_hashlib(monkeypatch, missing):
    for module in missing:
        monkeypatch.setitem(sys.modules, module, None)
    sha256 = runpy.run_path(cpython.__file__)["sha256"]
    assert sha256(b"secret").digest() == hashlib.sha256(b"secret").digest()
