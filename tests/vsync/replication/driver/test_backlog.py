"""What is queued for a replica whose ``apply`` blocks."""

from vsync.client.events import Message, Process
from vsync.replication import messages
from vsync.replication.driver.backlog import Backlog
from vsync.types import REPLICA_DATA


def test_verdicts_do_not_grow_a_full_backlog():
    backlog, sender, epoch = Backlog(lambda: 2), Process(1, 1, "a", 1, data=REPLICA_DATA), (4, 1, 1)
    write = messages.encode(messages.WRITES, epoch, b"a", 1, 0, [bytes(1_000_000)])
    verdict = messages.encode(messages.OUTCOME, epoch, 1, (), True, "", 0)
    queued = [backlog.admit(Message("log", sender, "1.4:2", data)) for data in [write, verdict] * 100]
    assert backlog.overflowed
    assert not any(queued[100:])
