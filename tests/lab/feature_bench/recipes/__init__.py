"""How each system provides each feature.

A recipe is a method that takes a ``Caller`` and the arguments of the load. It prepares, repeats one operation while
``caller.again()`` is true, and cleans up. A recipe for the background prepares and waits in ``caller.stay()``.
A system without the method is left out of that row.

Every recipe waits for the reply to a release, and reads linearizably unless tooz's driver decides that.
"""
