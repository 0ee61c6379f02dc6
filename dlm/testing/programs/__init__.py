"""Programs in the simulator: the real client library (``dlm.session``) under the virtual clock.

Reading order: ``process`` drives the flows, ``channels`` and ``door`` are the two ends of a session, ``program``
decides what to call, ``beliefs`` shows the handles to the rules, and ``plugin`` brings all that into a run.
"""
