"""Services from entry points: those that are installed beside vsync.

A distribution offers a service by an entry point of group ``vsync.services``: a factory that takes the
``ClusterConfig`` and returns a ``vsync.service.Service``.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib import import_module
from importlib.metadata import EntryPoint, distribution, entry_points
from types import ModuleType

from vsync.errors import ConfigError
from vsync.service import Service
from vsync.types.views import ClusterConfig

DISTRIBUTION = "vsync-dlm"
ENTRY_POINT_GROUP = "vsync.services"


def current_entry_points(group: str) -> list[EntryPoint]:
    """Return the entry points of a group, ordered by name."""
    # The same distribution can be found twice (an editable install beside a source directory).
    points = {(point.name, point.value): point for point in entry_points(group=group)}
    return [points[key] for key in sorted(points)]


def service_names() -> list[str]:
    """Return the names of the installed services, which are those of their entry points. No service is loaded."""
    return sorted({point.name for point in entry_points(group=ENTRY_POINT_GROUP)})


def program_modules() -> list[ModuleType]:
    """Return the modules of the programs that come with vsync. Man pages and reports cover all of them."""
    points = distribution(DISTRIBUTION).entry_points.select(group="console_scripts")
    return [import_module(point.module) for point in points]


def service_modules() -> Iterator[ModuleType]:
    """Import the modules of the installed services, one at a time. Only ``load_services`` reports a broken one."""
    for name in sorted({point.module for point in entry_points(group=ENTRY_POINT_GROUP)}):
        with suppress(Exception):
            yield import_module(name)


def load_services(config: ClusterConfig) -> list[Service]:
    """Make every installed service, ordered by name.

    Raises ``ConfigError`` if one cannot be loaded, as a node must not run without its lock manager unnoticed; if
    two have the same name or tag; and for mistakes in a service's own section of the configuration.
    """
    services: list[Service] = []
    for point in current_entry_points(ENTRY_POINT_GROUP):
        try:
            services.append(point.load()(config))
        except ConfigError:
            raise  # of its own section: it names the key
        except Exception as e:
            raise ConfigError(
                f"service {point.name!r} ({point.value}) cannot be loaded: {e!r}; repair or uninstall it"
            ) from e
    services.sort(key=lambda s: s.name)
    check_services(services)
    return services


def check_services(services: Sequence[Service]) -> None:
    """Raise ``ConfigError`` for an object that is no ``Service``, a name or tag used twice, or a bad tag."""
    names: dict[str, Service] = {}
    tags: dict[int, Service] = {}
    for service in services:
        if not isinstance(service, Service):
            raise ConfigError(f"the service class {type(service).__name__} must inherit from vsync.service.Service")
        if not 1 <= service.tag <= 255:
            raise ConfigError(f"service {service.name!r} has tag {service.tag}; tags are 1..255")
        other = names.setdefault(service.name, service)
        if other is not service:
            raise ConfigError(f"two services are named {service.name!r}; uninstall one of them")
        other = tags.setdefault(service.tag, service)
        if other is not service:
            raise ConfigError(
                f"services {other.name!r} and {service.name!r} both have tag {service.tag}; uninstall one of them"
            )
