"""Runs a member for threads, asyncio and the simulator.

``flows`` has everything that waits, and ``runtime`` says how. ``calls`` takes single steps. The other modules are
its parts: reconnection, succession, the log, and reports to operators.
"""
