"""``dlm run``: a command under a lock, with the guard that ends it when the lock is lost."""
