"""A client refuses an address that it would misread, and never waits for it."""

import asyncio
import math

import pytest

import dlm
import vsync


@pytest.fixture(params=["argument", "variable"])
def given(request, monkeypatch):
    """Return the argument by which a client gets this URL."""
    return (lambda url: url) if request.param == "argument" else (lambda url: monkeypatch.setenv("VSYNC_URL", url))


@pytest.mark.parametrize("place", ["{}/socket", "127.0.0.1:1"])
@pytest.mark.parametrize(
    ("option", "remedy"), [("space=billing", "space="), ("keep=true", "keep="), ("ky=x", "'key'")]
)
def test_an_unknown_option_is_refused(tmp_path, given, place, option, remedy):
    url = given(f"vsync://{place.format(tmp_path)}?order=listed&{option}")
    with pytest.raises(dlm.ConfigError, match=remedy):
        dlm.Client(url, patience=math.inf).acquire("x")
    with pytest.raises(dlm.ConfigError, match=remedy):
        asyncio.run(dlm.AsyncClient(url).__aenter__())
    with pytest.raises(vsync.ConfigError, match=remedy):
        vsync.connect(url)


@pytest.mark.parametrize("form", ["unix://{}/socket?{}", "{}/socket?{}"])
@pytest.mark.parametrize(("option", "remedy"), [("space=billing", "space="), ("key=x", "vsync://")])
def test_an_option_after_a_path_is_not_taken_for_a_daemon_that_is_down(tmp_path, given, form, option, remedy):
    with pytest.raises(dlm.ConfigError, match=remedy):
        dlm.Client(given(form.format(tmp_path, option))).acquire("x", timeout=1)


@pytest.mark.parametrize("form", ["unix://{}\r", "{} ", " {}", '"{}"', "'unix://{}'"])
@pytest.mark.parametrize("patience", [None, math.inf])
def test_the_line_end_or_quotes_of_an_env_file_are_shown(tmp_path, given, form, patience):
    url = form.format(tmp_path / "socket")
    with pytest.raises(dlm.NotConnected) as caught:
        dlm.Client(given(url), patience=patience).acquire("x")
    assert str(caught.value).startswith(f"{url!r} is not an address")
