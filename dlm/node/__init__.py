"""The lock service inside every cluster node: its clients, their requests and the replies to them.

The path of a request for a lock. Most requests take the left branch at each fork::

    service.request
      │ usual arguments                 │ others, and all that must be refused
    requests/plain_requests           requests/verbs ─▶ requests/lock_requests
      │                                 │
    Operations.lock_one               Operations.lock         register the handle and its timeout
      │                                 │
    PrivateNames.lock                 PrivateNames.operate
      ├─────────────────────────────────┘
      ├──────────────────────────────────────────────────────────────┐ the name is private to this node
    Replica.send ─▶ outbox ─▶ the ring, which orders it              │
      │                                                              │
    service.deliver, on every node                                   │
      │ quiet node                      │ otherwise; during a long   │
      │                                 │ event via ordered_inputs   │
    LockNode._apply_plain             LockNode.ordered               │
      ├─────────────────────────────────┘                            │
    Replica.apply ─▶ Table.apply ─▶ LockNode.outcomes              packing.lock_thin or Resource.lock
      ├──────────────────────────────────────────────────────────────┘
    Replies.outcome
      ├──────────────────────────────────────────────────────────────┐ nothing to wait for
    locks/deferred_replies      until all members have the request;  │
      │                         rarely for a view, lease or failure  │
    service.received ─▶ Replies.retry_stable                         │
      ├──────────────────────────────────────────────────────────────┘
    Replies.send

Parts register their timed work with ``dlm.table.copies.schedule``, which also decides whether the node is quiet.

Each part imports only those above it:

==================  ===========================================================================================
``stop_phase``      how far a graceful stop has come, and which requests are still accepted
``jobs``            runs long work in the background, a little in each turn
``locks/``          handles, operations, replies, private names, cached locks, and how locks end
``facts``           storing job records, counters and lockspaces; who may use them; counting
``failures/``       recovery and node fencing
``lockspaces/``     who may use which lockspace
``inspection/``     lists, questions to other nodes, recordings
``observing/``      reads and watches, which take no lock
``operators/``      breaks, purges and drains
``restarts/``       the wait of a graceful stop, and the locks of stalled remote programs
``notices``         what an operator should correct
``node``            owns all these parts, and gives them the effects of the table
``transitions``     takes the table into the next view: continuing, catching up, joining or freezing
``ordered_inputs``  views and messages that wait while the table is busy
``departure``       the work in each phase of a graceful stop, up to the goodbye
``requests/``       a function for each verb
``service``         what the ring calls, and what the node writes into the commit token
==================  ===========================================================================================
"""
