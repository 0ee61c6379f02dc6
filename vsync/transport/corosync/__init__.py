"""``engine = "corosync"``: the ring's frames travel as messages of one of corosync's process groups (CPG).

Corosync is the network and nothing more. The ring still orders messages and agrees on members, because CPG can
lose messages without a mark. Corosync's quorum can forbid a primary view, and never permits one.

``library`` calls corosync's C libraries, and ``transport`` sends and receives the frames.
"""
