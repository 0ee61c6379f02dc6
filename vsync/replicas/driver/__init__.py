"""Runs a member for threads, asyncio and the simulator.

``flows`` has everything that waits, and ``environment`` says how. ``steps`` takes single steps, and reconnects. The
other modules are its parts: succession, and reports to operators.
"""
