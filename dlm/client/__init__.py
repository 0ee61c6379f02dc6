"""The whole client.

``session`` has the logic, written once: reconnection, requests, handles, the lock cache and kept locks. The files
here make ``dlm.Client`` of it, for programs with threads, and ``aio`` makes ``dlm.AsyncClient``.
"""
