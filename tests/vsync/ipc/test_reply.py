"""Blocking waits for a reply."""

import signal
import threading

from tests.waiting import until
from vsync.ipc.reply import Reply, wait_until


def test_a_wait_runs_the_handler_of_a_signal_that_did_not_interrupt_it():
    """Another thread receives the signal here. The effect is the same if it comes just before the wait blocks."""
    reply, handled = Reply(), threading.Event()

    def send():
        until(lambda: reply.listeners, "the wait")
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
        reply.settle(handled.wait(60), None)

    former, sender = signal.signal(signal.SIGUSR1, lambda *_: handled.set()), threading.Thread(target=send)
    try:
        sender.start()
        wait_until(reply.done, None, reply)
    finally:
        sender.join()
        signal.signal(signal.SIGUSR1, former)
    assert reply.result
