"""Moves kept locks to the next session; begin with ``keeper``. ``core.kept`` says how long they are valid."""
