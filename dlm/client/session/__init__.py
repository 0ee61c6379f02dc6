"""A program's end of its session with a node: lock handles, requests, the cache. Shared by threads and asyncio."""
