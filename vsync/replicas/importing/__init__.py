"""The snapshot files of 0.6.0: ``file`` has their format, ``proof`` says whether one has all confirmed writes, and
``source`` finds the one to import. An import only reads them.
"""
