"""Arguments that users expect from similar calls, and addresses that they mistype."""

import asyncio
import functools
import re

import pytest

import dlm
import vsync


def test_client_takes_url_like_connect(tmp_path):
    with dlm.Client(url=tmp_path / "missing") as locks, pytest.raises(dlm.NotConnected) as caught:
        locks.open()
    assert caught.value.url == str(tmp_path / "missing")
    with pytest.raises(TypeError, match="only one"):
        dlm.Client(tmp_path, url=tmp_path)


@pytest.mark.parametrize("method", ["try_lock", "try_all", "shared", "exclusive"])
def test_the_shortcuts_take_keep(dlm_cluster, method):
    locks = dlm_cluster.connect(keep=True)
    for keep in (True, False):
        with getattr(locks, method)(str(keep), keep=keep):
            assert [holder.kept for holder in locks.holders(str(keep))] == [keep]


@pytest.mark.parametrize("url", ["a.test:7412", "a.test:7412,b.test?key=/app.key", "[::1]:7412", "vsyncd.sock"])
def test_host_and_port_without_a_scheme_are_explained(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    remedy = f"use vsync://{url} " if ":" in url else "start vsyncd"
    with pytest.raises(dlm.NotConnected, match=re.escape(remedy)):
        dlm.connect(url)


def test_the_package_has_a_version():
    assert dlm.__version__ == vsync.__version__


def test_the_overview_of_the_package_names_documented_things():
    names = ", ".join(re.findall(r"^    (\S.*?)  ", dlm.__doc__, re.MULTILINE)).split(", ")
    assert "Client.lock" in names
    assert all(functools.reduce(getattr, name.split("."), dlm).__doc__ for name in names)


@pytest.mark.parametrize("kind", ["Client", "AsyncClient"])
def test_the_error_without_a_daemon_suggests_the_demo(kind, tmp_path):
    with pytest.raises(dlm.NotConnected) as caught:
        asyncio.run(getattr(dlm, kind)(tmp_path / "missing").open())
    assert str(caught.value).count("vsync demo --dir") == 1
