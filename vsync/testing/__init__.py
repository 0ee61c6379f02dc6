"""A deterministic simulator of whole clusters, for the project's own tests and for yours.

The same seed always gives the same run, to the last byte of every frame. Reading order: ``simulator.cluster`` has
the API for tests, ``simulator.host`` one host with a production core, ``simulator.options`` the faults that are
drawn from a seed, ``faults.nemesis`` and ``simulator.run`` the course of a run. ``checkers`` collects what must
hold; ``docs/design/rules.md`` defines each rule. With ``simulator.plugin`` a service brings its own workload.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["Options", "Plugin", "SimCluster", "Violation", "draw", "quiet"]

if TYPE_CHECKING:
    from vsync.testing.simulator.cluster import SimCluster
    from vsync.testing.simulator.options import Options, draw, quiet
    from vsync.testing.simulator.plugin import Plugin
    from vsync.testing.violation import Violation
else:

    def __getattr__(name: str) -> object:
        """Import the simulator at its first use. ``vsync report`` needs only the tools of this package."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        homes = (import_module(f"{__name__}.simulator.{home}") for home in ("options", "cluster"))
        return next(getattr(home, name) for home in homes if hasattr(home, name))
