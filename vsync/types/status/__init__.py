"""The fields of a node's status, as types. Pure.

At run time they are plain dictionaries. With the types mypy finds a key that a writer and a reader spell
differently. Times that end in ``_us`` are microseconds.
"""
