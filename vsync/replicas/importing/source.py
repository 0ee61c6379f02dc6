"""The files that ``snapshot`` names: one path, or a directory in which the workers of 0.6.0 had one each.

In a directory they are called ``NAME-DIGEST.NUMBER.snapshot``. Beside each is ``PATH.lock``, which has the id by
which the nodes know the file.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from vsync.errors import OutdatedMember, SnapshotError
from vsync.helpers.shapes import either, unpacked
from vsync.replicas.importing.snapshot_file import Batch, Position, Snapshot, place_of, read
from vsync.replicas.link import NOWHERE, Answer, Place, Rank
from vsync.types.views import FILE_IDS

SnapshotPath = str | os.PathLike[str] | None


class Imported(NamedTuple):
    """The whole content of a file."""

    path: str
    rank: Rank
    state: bytes
    queued: Sequence[bytes]  #: the writes that its program had not applied yet
    version: int

    @classmethod
    def of(cls, path: str, file: Snapshot, tail: int | None = None) -> Imported:
        """Take so many batches of the tail, or all."""
        assert file.position is not None
        batches = [Batch(*batch) for batch in (*file.position.unsettled[3], *file.position.tail[:tail])]
        version = max([file.position.version, *(batch.version for batch in batches)])
        return cls(path, file.rank, file.state, [write for batch in batches for write in batch.writes], version)


def order_of(rank: Rank, cluster: str) -> tuple[Any, ...]:
    """Return what is higher for the better file. One from another cluster comes last."""
    return rank[0] == cluster, tuple(rank[1]), rank[2]


class Source:
    """The methods read files, and raise ``SnapshotError`` and ``OutdatedMember``."""

    def __init__(self, path: str | os.PathLike[str], name: str, version: int) -> None:
        if not (text := os.fsdecode(path)):
            raise ValueError("snapshot must be the path of a file or a directory, or None")
        self._path, self._name, self._version = os.path.abspath(text), name, version
        self.has_sign = False  #: Some file shows that the state has existed, even if it is corrupt.
        self.ids: list[int] = []
        self._heads: dict[str, Snapshot] = {}
        self._corrupt: set[tuple[str, int]] = set()  # paths with the time of their last change
        self.scan()

    def scan(self) -> None:
        """Read the heads again. A program of 0.6.0 may still have been saving."""
        try:
            paths = self._paths()
            # An empty file without an id was made by ``mkstemp`` or ``touch``.
            self.ids = [number for path in paths if (number := _id_of(path))]
            found = [path for path in paths if os.path.exists(path) and (os.path.getsize(path) or _id_of(path))]
            heads = {path: self._read(path, with_state=False) for path in found}
        except SnapshotError:
            raise
        except OSError as error:
            raise self._unreadable(error) from error
        self.has_sign = bool(found)
        self._heads = {path: head for path, head in heads.items() if head is not None and head.position is not None}

    def rank(self) -> Rank | None:
        """Return how new its newest intact file is, or ``None`` without a sign of a state."""
        best = self.best("", lambda _: True)
        return best.rank if best is not None else ("", NOWHERE, 0, False) if self.has_sign else None

    def used(self) -> list[tuple[str, Place]]:
        """Return where 0.6.0 has had this state, by cluster."""
        return [head.rank[:2] for head in self._heads.values() if not head.rank[3]]

    def proven(self, answer: Answer) -> Imported | None:
        """Return a file that has all confirmed writes."""
        cluster, record = answer["cluster"], answer["record"]
        for path in self._newest_first(cluster):
            file = None if proven_tail(self._heads[path], cluster, record) is None else self._whole(path)
            if file is not None and (tail := proven_tail(file, cluster, record)) is not None:
                return self._checked(Imported.of(path, file, tail))
        return None

    def best(self, cluster: str, is_wanted: Callable[[Rank], bool]) -> Imported | None:
        """Return the newest intact file among those that are wanted."""
        for path in self._newest_first(cluster):
            if is_wanted(self._heads[path].rank) and (file := self._whole(path)):
                return self._checked(Imported.of(path, file))
        return None

    def _newest_first(self, cluster: str) -> list[str]:
        heads = self._heads
        return sorted(
            heads, key=lambda path: (order_of(heads[path].rank, cluster), not heads[path].is_used), reverse=True
        )

    def _paths(self) -> list[str]:
        if not os.path.isdir(self._path):
            return [os.path.realpath(self._path)]
        # The digest separates names that differ only in case, in special characters, or near their end.
        digest = hashlib.sha256(self._name.encode(errors="surrogatepass")).hexdigest()[:12]
        stem = f"{re.sub(r'[^A-Za-z0-9_]', '_', self._name)[:64]}-{digest}"
        own = re.compile(rf"({stem}\.[1-9][0-9]*\.snapshot)(\.lock)?")
        return sorted(
            {os.path.join(self._path, found[1]) for found in map(own.fullmatch, os.listdir(self._path)) if found}
        )

    def _whole(self, path: str) -> Snapshot | None:
        try:
            file = self._read(path, with_state=True)
        except SnapshotError:
            raise
        except OSError as error:
            raise self._unreadable(error) from error
        if file is not None and file.name != self._name:
            raise SnapshotError(f"the snapshot {path!r} belongs to the state {file.name!r}, not to {self._name!r}")
        return file if file is not None and file.position is not None else None

    def _read(self, path: str, with_state: bool) -> Snapshot | None:
        version = path, os.stat(path).st_mtime_ns
        file = None if version in self._corrupt else read(path, with_state)
        if file is None:
            self._corrupt.add(version)
        return file

    def _checked(self, file: Imported) -> Imported:
        if file.version > self._version:
            raise OutdatedMember(
                f"the snapshot {file.path!r} of {self._name!r} contains writes of version {file.version}, so a "
                f"program of version {self._version} cannot use it. Run version {file.version} or later"
            )
        return file

    def _unreadable(self, error: OSError) -> SnapshotError:
        return SnapshotError(
            f"the snapshot {self._path!r} of {self._name!r} cannot be read: {error.strerror or error}"
        )


def _id_of(path: str) -> int:
    with contextlib.suppress(FileNotFoundError), open(f"{path}.lock", "rb") as lock:
        if len(number := lock.read(8)) == 8:
            return FILE_IDS[int.from_bytes(number) % len(FILE_IDS)]
    return 0


# -- proof -----------------------------------------------------------------------------------------------------
# Whether a snapshot file has every write that 0.6.0 has confirmed, by the nodes' record of its state.
#
# These are the proofs with which that release continued from a file. The record has the newest *epoch*, and upper
# bounds for the places of the last write and the last change (``docs/design/replica-records.md``).

_CLAIM = either((str, bytes), (str, bytes, int, int))  # generation, mark, and how far its verdicts reach


def proven_tail(file: Snapshot, cluster: str, record: Answer) -> int | None:
    """Return how many batches of the file's tail count, or ``None`` if it may lack writes."""
    copy, epoch = file.position, tuple(record["epoch"])
    if copy is None or file.is_used or file.cluster != cluster or epoch == NOWHERE or record["last_write"] is None:
        return None
    last_write = tuple(record["last_write"])
    # A write in a later ring than the epoch's is the nodes' way of saying that they may have missed an epoch.
    # Nodes that do not know the file's own ring were restored from a backup, so another file may be newer still.
    if last_write[:2] > epoch[:2] or place_of(copy.seen)[:2] > epoch[:2]:
        return None
    if not copy.has_gap and max(epoch, tuple(record["last_claim"]))[:2] <= copy.epoch[:2]:
        return len(copy.tail)  # it has followed the newest epoch to the end of its ring
    is_settled = not copy.unsettled[2] and not any(Batch(*batch).writes for batch in copy.unsettled[3])
    if _has_seen(copy, last_write) or (is_settled and _has_seen(copy, record["last_change"])):
        return 0
    try:  # nothing has changed since the newest epoch began, perhaps with an equal copy
        shared = _marks(copy).index(unpacked(record["began_with"], _CLAIM)[1])
    except ValueError:
        return None
    may_lack_verdict = last_write > epoch
    return shared if not may_lack_verdict or (is_settled and shared == 0) else None


def _has_seen(copy: Position, place: Sequence[int] | None) -> bool:
    seen = place_of(copy.seen)[:3]
    return place is not None and (tuple(place) < seen if copy.skipped else tuple(place) <= seen)


def _marks(copy: Position) -> list[bytes]:
    """Return what identifies the copy without its tail, and after each batch of that."""
    marks = [copy.mark]
    for batch in map(Batch._make, copy.tail):
        following = hashlib.blake2b(marks[-1] + batch.seq.encode(), digest_size=16).digest()
        marks.append(following if batch.writes else marks[-1])
    return [mark + copy.verdicts[2] for mark in marks]
