"""Seeds in which a greedy user offers slow daemons several times their capacity.

``scripts`` has what a seed draws, ``bursts`` plays it with the ``callers`` and a ``dictionary``, and ``order``
watches the nodes.
"""
