"""The event loop of a node: ``loop`` runs the core, ``poller`` waits for input, and ``effects`` carries out the
outputs that are neither frames nor messages for a session.
"""

from vsync.runtime.loop.loop import Loop, welcome_of

__all__ = ["Loop", "welcome_of"]
