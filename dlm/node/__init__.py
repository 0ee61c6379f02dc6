"""The lock service inside every cluster node: its clients, their requests and the replies to them.

The way of a request for a lock::

    client
      │ request
      ▼
    service ─▶ requests/verbs ─▶ requests/lock_requests      checks the arguments
                                       │
                                 locks/operations            makes a handle, watches the time-out
                                       │
                                 locks/private_names
                        private here │     │ shared, or private to another node
                                     │     ▼
                                     │   the ring            orders the message for all nodes
                                     │     │
                                     │   service ─▶ ordered_inputs ─▶ node
                                     ▼     ▼
                                    dlm.table                decides, and returns effects
                                       │
                                 locks/replies ◀─▶ locks/deferred_replies
      ▲ reply                          │           a grant may have to wait: for a view, a lease, a fenced node
    client ◀───────────────────────────┘

Each part imports only those above it:

==================  ===========================================================================================
``jobs``            runs long work in the background, a little in each turn
``locks/``          handles, operations, replies, private names, cached locks, and how locks end
``failures/``       recovery and node fencing
``lockspaces/``     who may use which lockspace
``inspection/``     lists, questions to other nodes, recordings
``operators/``      breaks and drains
``restarts/``       the wait of a graceful stop, and the locks of stalled remote programs
``notices``         what an operator should correct
``node``            owns all these parts, and gives them the effects of the table
``transitions``     takes the table into the next view: continuing, catching up, joining or freezing
``ordered_inputs``  views and messages that wait while the table is busy
``goodbye``         ends all handles of a node that leaves, then tells the other members
``requests/``       a function for each verb
``service``         what the ring calls
==================  ===========================================================================================
"""
