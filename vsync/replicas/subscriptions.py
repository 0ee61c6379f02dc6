"""Collects the changes of a dictionary for its watches.

The replica's thread adds changes to a *batch*, and the watch's thread takes the batch. Neither may take a mutex
(``vsync.ipc.reply``), so each first removes the batch from a list, which is atomic, and then owns it.

Invariant: the batches that were taken, and the one that waits, add up to the entries as of the last whole write.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from vsync.ipc.reply import Signal
from vsync.replicas.values import Key, Packed, Prefix

Values = Mapping[Key, Packed]


@dataclass(slots=True)
class _Batch:
    """It has only the keys that differ from what the reader knows, so it never exceeds two whole states."""

    new: dict[Key, Packed] = field(default_factory=dict)
    known: dict[Key, Packed] = field(default_factory=dict)  #: of the same keys
    is_first: bool = False  #: The reader knows no entry, and gets this batch even if it is empty.


class Subscription:
    """What one watch has not read yet."""

    def __init__(self, prefix: Prefix) -> None:
        self.prefix = prefix
        self.changed = Signal()  #: a batch is waiting, or the subscription is cancelled
        self.has_begun = self.is_cancelled = False
        self.waiting: list[_Batch] = []  #: at most one

    def take(self) -> Values | None:
        """For the reader: return the next batch, if there is one."""
        batch = self._own()
        return None if batch is None else batch.new

    def add(self, keys: Iterable[Key], old: Values, new: Values) -> None:
        """One write has changed these keys."""
        batch = self._own() or _Batch()
        for key in keys:
            known = None if batch.is_first else batch.known.setdefault(key, old[key])
            if new[key] == known:
                batch.new.pop(key, None)
                batch.known.pop(key, None)
            else:
                batch.new[key] = new[key]
        if batch.new or batch.is_first:
            self.waiting.append(batch)
            self.changed.notify()

    def _own(self) -> _Batch | None:
        try:
            return self.waiting.pop()
        except IndexError:
            return None


class Subscriptions:
    """Any thread may call ``cancel``. All else is for the replica's thread."""

    def __init__(self) -> None:
        self.by_prefix: dict[Prefix, dict[Subscription, None]] = {}
        self._lengths = Counter[int]()  # of the prefixes. A write looks up each length, and not each watch
        self._cancelled: deque[Subscription] = deque()

    def begin(self, subscription: Subscription, entries: dict[Key, Packed]) -> None:
        """Give a subscription the present entries as its first batch, and all further changes."""
        self._remove_cancelled()
        subscription.has_begun = True  # first, so this or ``cancel`` sees the other
        if subscription.is_cancelled:
            return
        prefix = subscription.prefix
        if prefix is not None and prefix not in self.by_prefix:
            self._lengths[len(prefix)] += 1
        self.by_prefix.setdefault(prefix, {})[subscription] = None
        subscription.waiting.append(_Batch(entries, is_first=True))

    def cancel(self, subscription: Subscription) -> None:
        """Drop its batch, and wake its reader. Doing that twice is not an error."""
        was_cancelled, subscription.is_cancelled = subscription.is_cancelled, True
        if subscription.has_begun and not was_cancelled:
            self._cancelled.append(subscription)
        subscription.waiting.clear()
        subscription.changed.notify()

    def publish(self, old: Values, new: Values) -> None:
        """A write has changed the keys of ``old``, which has their previous values."""
        self._remove_cancelled()
        matches: dict[Prefix, list[Key]] = {None: list(old)} if None in self.by_prefix else {}
        for length in self._lengths:
            for key in old:
                if not isinstance(key, int) and len(key) >= length and key[:length] in self.by_prefix:
                    matches.setdefault(key[:length], []).append(key)
        for prefix, keys in matches.items():
            for subscription in self.by_prefix[prefix]:
                subscription.add(keys, old, new)

    def _remove_cancelled(self) -> None:
        while self._cancelled:
            prefix = (subscription := self._cancelled.popleft()).prefix
            if subscription in (others := self.by_prefix.get(prefix, {})):
                del others[subscription]
                if not others:
                    del self.by_prefix[prefix]
                    self._lengths -= Counter([] if prefix is None else [len(prefix)])
