"""Founding a cluster, joining it, and its keys.

``keystore`` has the files, ``management`` keeps them equal on all nodes and admits hosts, and ``seeds`` finds the
cluster before a node starts. ``setup`` has the work of the commands that an operator runs on a host, ``lifecycle``
says which of them may run when, and ``install`` writes the files of the system service.
"""
