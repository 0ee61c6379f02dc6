"""Programs in the simulator: the real client library (``dlm.client.session``) under the virtual clock.

Reading order: ``process`` drives the flows, ``channels`` and ``door`` are the two ends of a session, ``handshakes``
precede a remote one, ``calls`` decides what a ``program`` does, ``beliefs`` shows the handles to the rules, and
``plugin`` begins it all.
"""
