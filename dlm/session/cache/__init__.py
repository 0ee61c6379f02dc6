"""Cached locks: the library keeps a lock after its release, until another client asks for it."""
