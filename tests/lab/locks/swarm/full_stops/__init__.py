"""Seeds in which all nodes, or a majority, are stopped and started again (M15 to M21).

``scripts`` draws what happens, ``operator`` plays it, and ``rules`` judges what becomes of the lock table.
"""
