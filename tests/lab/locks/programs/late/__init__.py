"""Locks whose time has run out, and that nobody else may have asked for (M8, and M23 to M27).

``requests`` and ``lockspaces`` record what has happened. ``suspensions`` judges what a holder sees, and ``overdue``
what its rivals see. ``tasks`` has the holders and the rivals.
"""
