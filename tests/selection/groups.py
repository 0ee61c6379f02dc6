"""The groups of costly tests. Every file belongs to exactly one, and its cases outside the gate run there."""

#: The longest matching prefix of a path decides. The prefixes are relative to ``tests/``.
GROUPS = {
    "searches": """dlm/node/ dlm/scenarios/ dlm/table/ vsync/core/ vsync/quorum/ vsync/ring/
        vsync/scenarios/ vsync/services/ fuzz/""",
    "simulators": "simulators/ vsync/testing/ repo/test_known_seeds.py",
    "clients": "dlm/ vsync/ manual/",
    "storms": "live/",
    "benchmarks": "live/test_benches.py live/test_bench_commands.py live/test_scale.py benchmarks/ peers/",
    "managed": "managed/",
    "hosts": "machines/",
    "releases": "released/ trial/",
    "packages": "packages/ operating/ repo/ selection/ type_checkers/",
    "integrations": "corosync/ frameworks/ monitoring/ pytest_plugin/ tooz_driver/ web/",
    "platforms": "platforms/",
}
_BY_PREFIX = {f"tests/{prefix}": group for group, prefixes in GROUPS.items() for prefix in prefixes.split()}


def group_of(file):
    """Return the group of a path that is relative to the repository, or ``None``."""
    return _BY_PREFIX.get(max(filter(file.startswith, _BY_PREFIX), key=len, default=None))
