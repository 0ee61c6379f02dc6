"""The fields of a node's status and of the rows of locks, as types. Pure.

At run time they are plain dictionaries. With the types mypy finds a key that a writer and a reader spell
differently. Those of the lock service are here, too, as checks, metrics and the live page read them and ``vsync``
does not import ``dlm``. Times that end in ``_us`` are microseconds.
"""
