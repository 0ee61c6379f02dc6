"""Checks of process groups and replicated state, by what their members see.

``rules`` judges the streams of members, and ``histories`` the calls on a dictionary. ``workload`` runs
groups in the simulator, and ``replicas`` replicated states. ``storm`` runs programs on real nodes.

    python -m tests.lab.ring.groups --seeds 1..200
"""
