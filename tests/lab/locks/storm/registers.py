"""The names that the clients of a storm lock, and the registers that these locks protect."""

from __future__ import annotations

from pathlib import Path

from dlm.testing.fenced_resource import FencedResource

OWN_NAMES = 4
SPACES = ("red", "blue")  #: the lockspaces besides ``default``, if a storm has any


def in_space(name: str, space: str) -> str:
    """Return what the notes and the registers call a name of a lockspace."""
    return name if space == "default" else f"{name}@{space}"


def split_name(noted: str) -> tuple[str, str]:
    """Return the lockspace and the name that ``in_space`` has joined."""
    name, _, space = noted.partition("@")
    return space or "default", name


def hot_name(number: int) -> str:
    """Return a name that all clients lock."""
    return f"hot{number}"


def kept_name(number: int) -> str:
    """Return a name on which clients keep a lock for seconds."""
    return f"kept{number}"


def is_kept(name: str) -> bool:
    """True if clients keep locks on this name for seconds."""
    return name.startswith("kept")


def own_name(index: int, number: int) -> str:
    """Return a name that only client ``index`` uses, so it becomes private to that client's node."""
    return f"own{index}-{number}"


def all_names(hot: int, kept: int, clients: int) -> list[str]:
    """Return all names that are locked in a storm."""
    owned = [own_name(index, number) for index in range(clients) for number in range(OWN_NAMES)]
    return [*map(hot_name, range(hot)), *map(kept_name, range(kept)), *owned]


class Registers(dict[str, FencedResource]):
    """The registers by name: files in one folder, opened when they are first used."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder = folder / "registers"
        self._folder.mkdir(exist_ok=True)

    def __missing__(self, name: str) -> FencedResource:
        register = self[name] = FencedResource(self._folder / name)
        return register


def to_data(value: int) -> bytes:
    """Encode a number as the data of a register."""
    return b"%d" % value


def from_data(data: bytes) -> int:
    """Decode the data of a register; 0 if nobody has written to it."""
    return int(data or b"0")
