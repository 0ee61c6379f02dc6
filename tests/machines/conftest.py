import pytest

from tests.machines.rig import Rig


@pytest.fixture
def rig():
    with Rig(forks=True) as rig:
        yield rig


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """A fixture never sees the exception of its test, so the rig's report is added to a failure here."""
    try:
        return (yield)
    except Exception as error:
        for rig in (value for value in item.funcargs.values() if isinstance(value, Rig)):
            error.add_note(rig.report())
        raise
