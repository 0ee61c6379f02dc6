"""The sizes up to which a graceful restart loses no lock (docs/restarts.md)."""

__all__ = ["MAX_KEPT_PER_NODE", "MAX_KEPT_PER_SESSION", "MAX_REMOTE_HOLDERS"]

MAX_KEPT_PER_SESSION = 10_000  #: The node refuses to keep more locks for one session.
MAX_KEPT_PER_NODE = 50_000  #: More locks may not be kept within the stop timeout, or resumed within the keep time.
MAX_REMOTE_HOLDERS = 1_000  #: More remote sessions with locks may not move within the stop timeout.
