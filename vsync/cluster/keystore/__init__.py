"""The key store of a managed cluster: its cluster keys, client keys and invitations (docs/design/management.md).

This package has the formats. ``vsync.cluster.management`` changes and spreads the key store.
"""
