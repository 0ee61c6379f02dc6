"""What the samples of 0.7.0 contain.

They were taken one after another from one cluster, so a *stage* says which writes a sample has.
"""

import hashlib
import json

import vsync
from tests.released.cluster import EIGHTH, LIMIT_S

BACKUP, KILLED, STOPPED = 1, 2, 3  #: the stages; the exports have that of the backup
CHOSEN = json.loads((EIGHTH / "stored.json").read_text())  #: by the cluster: tokens, generations and the like
OWNER = 4244  #: the user of ``live.key``
RAN = 1799490600.25  #: the clock of the periodic jobs
ODD = "sample/größe 大 'q' \"x\"; --"
FILLER = 220_000  #: the bytes of each write that only lengthens a log
#: By name: the user, the permissions, the value limit, the lock delay, the answer, and whether it has recovery.
SPACES = {
    "vault": (OWNER, 0o666, 4096, 700, "stable", False),
    "größe": (OWNER, 0o600, 1024, 0, "stable", False),
    "careful": (OWNER, 0o660, 1024, 0, "stable", True),
}
#: By name: the permissions and the version.
STATES = {"sample/dict": (0o660, 0), "sample/journal": (0o660, 2), "sample/imported": (0o666, 0), ODD: (0o600, 0)}


def counters(stage):
    """Return those of the lockspace ``default``."""
    named = {"sample/pages": 40 + stage, "sample/negative": -5, "sample/huge": 2**70, ODD: 3}
    return named | {f"many/{number}": number + 1 for number in range(450)}


def job_records(stage):
    """Return them by lockspace and name."""
    finished = b"ran 2027-01-09T10:30:00.250000Z at node p"
    names = ["sample/nightly", ODD, *(f"stage/{number}" for number in range(1, stage + 1))]
    others = {
        ("größe", "sample/nightly"): finished,
        ("default", "sample/mail"): finished.replace(b" at", b" (unfinished) at"),
    }
    return {("default", name): finished for name in names} | others


def entries(stage):
    """Return those of ``sample/dict``."""
    return {
        "text": "größe 大",
        b"\x00\xff": b"\xfe",
        7: [1, 2.5, None, True, {"k": "v", 3: b"b"}],
        "7": "text",
        -(2**63): 2**64 - 1,
        "": "",
        "none": None,
        "swapped": "new",
        "large": b"B" * 600_000,
        "filler": bytes([39]) * FILLER,
        **{f"many/{number}": number for number in range(300)},
        **{f"stage/{number}": number for number in range(1, stage + 1)},
    }


class Journal:
    """The state ``sample/journal``, which depends on every write and on their order."""

    def __init__(self):
        self.count, self.digest, self.short = 0, "", []

    @classmethod
    def at(cls, stage):
        journal, stages = cls(), (b"stage %d" % number for number in range(1, stage + 1))
        for data in (b"first", *(bytes([number]) * FILLER for number in range(42)), b"", "größe".encode(), *stages):
            journal.apply(data)
        return journal

    def apply(self, data):
        if data == b"refused":
            raise ValueError("refused")
        self.count += 1
        self.digest = hashlib.sha256(self.digest.encode() + data).hexdigest()
        if len(data) < 50:
            self.short.append(data.decode())
        return self.count

    def save(self):
        return json.dumps([self.count, self.digest, self.short]).encode()

    def load(self, data):
        self.count, self.digest, self.short = json.loads(data)

    def open(self, client, version=2):
        functions = {"apply": self.apply, "save": self.save, "load": self.load}
        return vsync.Replica(client, "sample/journal", version=version, **functions)


def check_dictionary_and_journal(client, stage):
    """Return their generations."""

    def digests(values):  # ``repr`` tells 1 from True, and a hash keeps the message of a failure short
        return {key: hashlib.sha256(repr(value).encode()).hexdigest() for key, value in values.items()}

    journal = Journal()
    with vsync.ReplicatedDict(client, "sample/dict") as shared, journal.open(client) as replica:
        assert digests(shared.copy(timeout=LIMIT_S)) == digests(entries(stage))
        replica.sync(LIMIT_S)
        assert journal.save() == Journal.at(stage).save()
        return [shared.generation, replica.generation]
