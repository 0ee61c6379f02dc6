"""The system gives the id of a thread that has exited to a later thread."""

import threading

from vsync.replicas.replica import _ThreadRuntime


def test_a_later_thread_with_the_same_id_is_not_the_replicas_own(monkeypatch):
    runtime, answers = _ThreadRuntime(), []

    async def flow():
        answers.append(runtime.is_own_thread())

    runtime.start(flow())
    runtime.thread.join()
    with monkeypatch.context() as patch:
        patch.setattr(threading, "get_ident", lambda: runtime.thread.ident)
        answers.append(runtime.is_own_thread())
    assert answers == [True, False]
