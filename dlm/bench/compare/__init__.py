"""``python -m dlm.bench.compare``: checkouts and other lock services, measured in turn under the same loads."""
