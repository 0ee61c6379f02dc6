"""Which caller a lock belongs to, when one thread runs the code of many requests.

``callers`` has the two rules: who may re-enter a lock, and which acquisition a release ends. ``contexts`` gives the
jobs of a pool thread their numbers for deadlock detection. ``surroundings`` asks the interpreter where code runs.
``client_blocks`` releases the handles that belong to a ``with client`` block.
"""
