"""``lock_bench --only load``: how long heavy work takes, and how long it keeps other clients waiting."""
