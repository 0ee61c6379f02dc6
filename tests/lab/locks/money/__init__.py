"""Programs move money between accounts, and are paused until they have lost their locks. The sum must not change.

``run`` is the trial, and ``teller`` one of its programs.
"""
