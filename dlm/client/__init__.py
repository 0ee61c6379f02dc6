"""``dlm.Client``: locks for programs with threads."""

from dlm.client.client import Client, Lock, connect

__all__ = ["Client", "Lock", "connect"]
