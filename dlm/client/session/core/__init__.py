"""A lock as the library knows it: its rules, its record, and the session that has it. Begin with ``states.py``."""
