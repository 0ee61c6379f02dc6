"""What tests need to compare a name with the model."""

from __future__ import annotations

from typing import Any

from dlm.protocol import modes
from dlm.table.grants.resource import Effect, EffectKind, Lock, Resource, State
from tests.dlm.model import MODES, QUECVT_TO

WORDS = [
    "NOQUEUE", "NOQUEUEBAST", "QUECVT", "CONVDEADLK", "PERSISTENT", "ORPHAN", "NODLCKWT", "NODLCKBLK", "EXPEDITE",
    "HEADQUE", "NOORDER", "ALTPR", "ALTCW", "VALBLK", "IVVALBLK", "NOTIFY",
]  # fmt: skip
BITS = {word: getattr(modes, word) for word in WORDS}
OUTCOMES = {word: getattr(modes, word) for word in ("DEMOTED", "VALNOTVALID", "ALTMODE")}


def lawful(flags: frozenset[str], held: str, asked: str) -> frozenset[str]:
    """Without what the checks of arguments would refuse (E4, E5, E9)."""
    drop = set() if held else {"QUECVT", "CONVDEADLK"}
    if held or asked != "NL" or "NOQUEUE" in flags:
        drop |= {"EXPEDITE"}
    if held:
        drop |= {"ORPHAN"}
        if asked not in QUECVT_TO[held]:
            drop |= {"QUECVT"}
        if "NOQUEUE" in flags:
            drop |= {"CONVDEADLK"}
    return flags - drop


def plain(effect: Effect) -> tuple[Any, ...]:
    """An effect in the model's words."""
    said = frozenset(word for word, bit in OUTCOMES.items() if effect.flags & bit)
    if effect.what is EffectKind.GRANTED:
        return "ok", effect.key, MODES[effect.mode], effect.fence, effect.value, said, effect.was
    if effect.what is EffectKind.REFUSED:
        return "refused", effect.key, effect.code
    if effect.what is EffectKind.CANCELED:
        return "canceled", effect.key, _word(effect.mode), said
    if effect.what is EffectKind.BLOCKING:
        return "bast", effect.key, MODES[effect.mode]
    if effect.what is EffectKind.CANCEL_DONE:
        return "cancel_done", effect.key, bool(effect.mode)
    return effect.what.name.lower(), effect.key


def _word(mode: int) -> str:
    return "" if mode < 0 else MODES[mode]


def state(resource: Resource) -> tuple[Any, ...]:
    """What the model's ``state`` says, of the real one."""
    value, valid, *queues = resource.encode()[:5]
    now = [[Lock.decode(row, s, 0) for row in rows] for s, rows in zip(State, queues, strict=True)]
    rows = [[(one.key, _word(one.mode), MODES[one.asked], one.fence, one.orphan) for one in queue] for queue in now]
    return sorted(rows[0]), rows[1], rows[2], value, valid
