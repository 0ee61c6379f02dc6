"""Transactions: locks of several threads, processes or nodes that have one owner.

Deadlock detection asks which owner waits for which. The owner of a lock is the calling thread of a client, or a
transaction: a number, ``xid``, that all who take part give with their requests.
"""

from __future__ import annotations

import os
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import ref

from dlm.client.session.owners.surroundings import running_loop
from dlm.errors import InvalidRequest
from vsync.helpers.cpython import LOOKUP_HELPERS, get_frame

if TYPE_CHECKING:
    from typing import Self


XID_BITS = 63


class _Scope:
    """An entered transaction, as each lock request reads it. The attributes of ``Transaction`` are slow to read."""

    def __init__(self, connection: object, xid: int, sentinel: ref[Any] | None) -> None:
        self.connection, self.xid = connection, xid
        self.sentinel = sentinel  #: it lives as long as the ``with`` block
        self.has_ended = False
        self.loop: object = None  #: after the end, the event loop whose tasks stay in the transaction

    def applies(self) -> bool:
        """True if a caller whose context lists this transaction is in it.

        A pool thread can inherit the context of the block that has started it, and later runs unrelated jobs.
        """
        # A signal handler can raise before ``__exit__`` runs.
        has_ended = self.has_ended or (self.sentinel is not None and self.sentinel() is None)
        return not has_ended or (self.loop is not None and self.loop is running_loop())


#: The transactions that this thread or task is in, innermost last.
_inside: ContextVar[tuple[_Scope, ...]] = ContextVar("dlm-transactions", default=())


def current_xid(connection: object) -> int:
    """Return the innermost transaction that this thread or task is in with that connection; 0 if there is none."""
    for transaction in _inside.get()[::-1]:
        if transaction.connection is connection and transaction.applies():
            return transaction.xid
    return 0


def _random_xid() -> int:
    return int.from_bytes(os.urandom(8)) % (1 << XID_BITS) or 1


def in_transaction() -> bool:
    """True if this thread or task is in a transaction, of any client."""
    return bool(_open_transactions()) if _inside.get() else False


def _open_transactions() -> list[_Scope]:
    return [transaction for transaction in _inside.get() if transaction.applies()]


def checked_xid(xid: int) -> int:
    """Return a transaction id, or 0 for none. Raises ``InvalidRequest`` for anything else."""
    if isinstance(xid, bool) or not isinstance(xid, int) or not 0 <= xid < 1 << XID_BITS:
        raise InvalidRequest(f"a transaction id must be an integer of at most {XID_BITS} bits, not {xid!r}")
    return int(xid)


class _Exit:
    """The ``__exit__`` of a transaction. It returns a sentinel, for the reason that ``with_blocks`` explains."""

    def __get__(self, transaction: Transaction | None, owner: Any = None) -> Any:
        if transaction is None:
            return Transaction._exit
        sentinel = partial(Transaction._exit, transaction)
        is_for_exit_stack = LOOKUP_HELPERS and get_frame(1).f_code.co_name in LOOKUP_HELPERS
        if not is_for_exit_stack:
            transaction._sentinel = ref(sentinel)
        return sentinel


class Transaction:
    """A context manager that gives the locks requested in its block one owner for deadlock detection.

    Create it with :meth:`dlm.Client.transaction`. All locks that the current thread or task requests in the block
    belong to the transaction ID ``xid``. Other threads and processes, on any node, can join with
    ``client.transaction(xid)``. If transactions are nested, the innermost applies.

    Tasks that are started in the block stay in the transaction until they finish. For other threads, it ends with
    the block. Leaving the block does not release any locks. Entering the same object twice raises ``RuntimeError``.
    """

    _scope: _Scope | None = None

    def __init__(self, connection: object, xid: int | None = None) -> None:
        self._connection = connection
        #: The transaction ID, a positive integer of up to 63 bits.
        self.xid: int = checked_xid(xid) if xid is not None else _random_xid()
        if not self.xid:
            raise InvalidRequest("a transaction needs an id other than 0")
        self._entered = False
        self._sentinel: ref[Any] | None = None  #: of the ``with`` statement that is about to enter

    def __enter__(self) -> Self:
        if self._entered:
            raise RuntimeError(f"{self!r} can be entered only once; call client.transaction({self.xid}) again")
        self._entered = True
        # A dead sentinel is that of an earlier ``with`` statement, which was interrupted before it entered.
        sentinel = self._sentinel if self._sentinel and self._sentinel() else None
        scope = self._scope = _Scope(self._connection, self.xid, sentinel)
        _inside.set((*_open_transactions(), scope))
        return self

    def _exit(self, kind: object, error: BaseException | None, trace: object) -> None:
        if (scope := self._scope) is None:
            return
        inside = _inside.get()
        # If the block began in another context, that still lists the transaction, and must not stay in it.
        scope.loop, scope.has_ended = running_loop() if scope in inside else None, True
        # Generators may end their blocks in another order: remove this one, wherever it is.
        _inside.set(tuple(transaction for transaction in inside if transaction is not scope))

    if TYPE_CHECKING:
        __exit__ = _exit
    else:
        __exit__ = _Exit()

        def __getattribute__(self, name):
            # A ``with`` statement bypasses this method. Other code can drop ``__exit__`` long before it ends the
            # transaction, so what it gets must not count as a sentinel.
            value = super().__getattribute__(name)
            if name == "__exit__":
                self._sentinel = None
            return value

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_sentinel": None, "_scope": None}  # a weak reference cannot be pickled

    def __repr__(self) -> str:
        return f"<dlm.Transaction {self.xid:#x}>"
