"""The event loop of a node: ``loop`` waits for input and runs the core, and ``outputs`` carries out the
outputs that are neither frames nor messages for a session.
"""

from vsync.runtime.loop.loop import Loop, welcome_of

__all__ = ["Loop", "welcome_of"]
