"""The Totem protocol: a token goes round a ring of nodes and orders their messages. Pure.

When a node fails or joins, the nodes form a new ring. Reading order: ``states`` has the states and timers,
``engine_state`` what all phases share, ``engine`` the inputs. ``membership`` forms a ring (``gather``, ``commit``,
``recovery``), ``ordering`` works in it (``token_visit``), and ``roll_call`` keeps sick nodes out of it.
"""

from vsync.ring.engine import Engine
from vsync.ring.outputs import Configuration, Deliver, Install, LogEvent, Output, Persist, Send, Stopped
from vsync.ring.states import Reason, State

__all__ = [
    "Configuration", "Deliver", "Engine", "Install", "LogEvent", "Output", "Persist", "Reason", "Send", "State",
    "Stopped",
]  # fmt: skip
