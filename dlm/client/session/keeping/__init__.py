"""Kept locks in the library: ``kept`` says how long one is valid, ``keeper`` moves them to the next session."""
