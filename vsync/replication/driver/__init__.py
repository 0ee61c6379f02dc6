"""Runs a member for threads and for asyncio: its calls, backlog, reconnection, log, and reports to operators."""
