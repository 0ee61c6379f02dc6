"""Checks of process groups, by what their members see.

``rules`` judges the streams of members, and ``histories`` the calls on a dictionary. ``workload`` runs
groups in the simulator. ``storm`` runs programs with groups and a dictionary on real nodes.

    python -m tests.sim groups --seeds 1..200
"""
