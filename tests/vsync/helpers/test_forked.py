"""The list of what a forked child closes."""

import gc
import sys
import weakref

from vsync.helpers import forked


class Owner:
    def close(self):
        pass


def test_the_end_of_an_owner_runs_no_python_which_would_swallow_the_exception_of_a_signal_handler():
    owner, events = Owner(), []
    forked.close_in_child(owner.close)
    forked.close_in_child(owner.close)
    (entry,) = weakref.getweakrefs(owner)
    gc.collect()  # not in the next lines
    sys.setprofile(lambda frame, event, argument: events.append(event))
    del owner
    sys.setprofile(None)
    assert "call" not in events
    assert entry not in forked._methods
