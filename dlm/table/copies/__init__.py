"""How the copies of the lock table stay equal: view changes, catching up, state transfer, leases."""
