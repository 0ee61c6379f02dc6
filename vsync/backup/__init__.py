"""Backups of all stored data.

* ``file.open_backup`` opens a backup of any format. Its stores are ``SavedStore``.
* ``making.write_backup`` saves a running node's stores, or some of them, and decides what it may replace.
* ``node_copy.own_stores`` returns a running node's own copies, also as ``SavedStore``.
"""
