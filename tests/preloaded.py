"""Prepares a fork server of ``multiprocessing``, which can only be told to import modules."""

from tests import forking

forking.preload()
