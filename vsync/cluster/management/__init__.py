"""What a managed node does besides the ring: it follows the key store, changes it, and admits new hosts.

All of it runs on threads of its own, as it waits for disks and for TLS. No key travels in the ring, so none is in a
recording. ``docs/design/management.md`` says why each step may be interrupted.

``on_demand`` is all that other nodes load.
"""
