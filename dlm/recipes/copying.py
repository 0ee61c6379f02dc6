"""How lock objects and recipes are copied and pickled. What an object holds stays in its process."""

from __future__ import annotations

from typing import Any, Self


class Copyable:
    """``copy.copy`` returns an object that shares all attributes, and so the connection and the locks."""

    def __copy__(self) -> Self:
        """The default would use the rules for pickling."""
        twin = object.__new__(type(self))
        vars(twin).update(vars(self))
        return twin


class Portable(Copyable):
    """Is pickled as its arguments, including its client. The new object holds nothing."""

    def __getstate__(self) -> dict[str, Any]:
        state = dict(vars(self))
        for name in "_entries", "_acquirers", "_block_caller", "_has_acquire":  # they are about its callers
            state.pop(name, None)
        if "_acquired" in state:
            state["_acquired"] = {}
        return state


class ProcessBound(Copyable):
    """Cannot be pickled, because the object itself takes part in its recipe, and a copy would be a second party."""

    def __getstate__(self) -> dict[str, Any]:
        raise TypeError(
            f"cannot pickle {self!r}, because it belongs to this process: pass the client and the name, "
            "and create the object in the other process"
        )
