"""The node accepts the arguments that the commands send for the key store."""

import asyncio
from unittest.mock import AsyncMock, Mock

from vsync.cli.host import up
from vsync.cluster.management.commands import Commands


def test_the_request_of_autopilot_revoke_is_accepted_without_voters(monkeypatch):
    """The argument is optional, and the command of 0.7.0 omits it too."""
    duties = AsyncMock()
    commands = Commands(Mock(), Mock(), Mock(), Mock(), duties, Mock())
    monkeypatch.setattr(up, "_ask", lambda url, as_json, verb, **args: asyncio.run(commands.run(verb, args, 0)))
    up.revoke.callback(url=None, as_json=False)
    duties.configure.assert_awaited_once_with(
        secret=None, revoke=True, expect=None, remove_after_ms=None, voters=None
    )
