"""Five real nodes under faults and packet loss, two of them embedded in their programs. Needs root and iproute2.

Each node has a ``program`` with a group and a replicated dictionary, which writes ``notes`` of all that it sees.
``run`` causes the faults, and gives the notes to the rules of the simulator.
"""
