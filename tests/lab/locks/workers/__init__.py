"""Seeds for registries, shards, and the reads and watches that take no lock.

``roles`` runs the real recipes in programs with a real lock client, and ``calls`` makes single calls there.
``registrations``, ``ownership`` and ``terms`` judge what the programs see. ``world`` starts the programs, and
``seeds`` plays the faults.
"""
