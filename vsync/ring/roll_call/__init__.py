"""The roll call: find out which node holds up the ring, continue without it, and readmit it when it is well.

``calls`` measures how the nodes answer each other. ``time_budget`` names the suspects and decides when they are
failed, and ``probation`` decides when they may return. ``roster`` knows who takes part, and ``times`` has the times
and ratios.

The roll call only chooses which members are failed, which JOINs are ignored and which timeouts are postponed. An
unreliable network can have the same effects, so a wrong decision never costs safety.
"""
