"""What people are told about the settings that the nodes of a cluster need alike (``vsync.types.settings``)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from vsync.quorum.counted_node_list import file_settings
from vsync.quorum.default_settings import defaults_of
from vsync.types.node_list import NodeList
from vsync.types.settings import Settings
from vsync.types.views import View

Edited = Callable[[int], Settings | None] | None  #: what a member's file says, if it was edited since its start


def file_differences(
    view: View | None, node_list: NodeList, edited: Edited = None
) -> dict[int, dict[str, tuple[Any, Any]]]:
    """Return by member and key what its file says otherwise than the cluster: that value, and the one in force."""
    agreed = node_list.settings
    if view is None or agreed is None:
        return {}
    files = {
        node: _as_meant(file, edited(node) if edited else None, defaults_of(view.entries[node]), node_list)
        for node, file in sorted(file_settings(view.entries).items())
        if file is not None
    }
    differ = {node: file.differences(agreed) for node, file in files.items()}
    if node_list.is_managed and node_list.files is not None:  # a command needs no edit there
        for node, file in files.items():
            edits = file.differences(node_list.files)
            differ[node] = {key: values for key, values in differ[node].items() if key in edits}
    return {node: keys for node, keys in differ.items() if keys}


def _as_meant(file: Settings, edited: Settings | None, defaults: dict[str, Any], node_list: NodeList) -> Settings:
    """Return what to compare with the settings in force. An unset key differs only from the value of a command."""
    if edited is not None:
        file, defaults = edited, dict(defaults.items() & edited.by_key().items())
    if not defaults or node_list.settings is None or node_list.files is None:
        return file
    stored, commanded = node_list.files.by_key(), node_list.settings.differences(node_list.files)
    return file.changed({key: value if key in commanded else stored[key] for key, value in defaults.items()})


def settings_listing(
    own: Settings, view: View | None, node_list: NodeList, name: Callable[[int], str], edited: Edited = None
) -> dict[str, Any]:
    """Return the values in force, whether all nodes have agreed on them, and which files differ."""
    return {
        "agreed": node_list.settings is not None,
        "settings": (node_list.settings or own).by_key(),
        "differ": [
            {"id": node, "name": name(node), "key": key, "file": said, "in_force": value}
            for node, keys in file_differences(view, node_list, edited).items()
            for key, (said, value) in keys.items()
        ],
    }
