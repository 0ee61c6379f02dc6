"""The images are built once. Each file then has a rig of its own, which its tests share."""

import pytest

from tests.platforms.images import build_images
from tests.platforms.installation import Installation
from tests.platforms.rig import missing


@pytest.fixture(scope="session")
def images(made_once):
    if why := missing():
        pytest.skip(why)
    return made_once("images", build_images)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """A rig vanishes with all its logs, so the report of a failure gets their ends."""
    report = yield
    if report.failed and call.when == "call":
        found = (each for each in item.funcargs.values() if isinstance(each, Installation))
        report.sections += [("the platform", each.describe()) for each in found]
    return report
