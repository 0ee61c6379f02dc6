"""``python -m tests.lab.lock_bench.compare``: checkouts and other lock services under the same loads."""
