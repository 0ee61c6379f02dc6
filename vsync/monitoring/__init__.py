"""What operators see of a running cluster: ``vsync check``, the metrics, the live page and the bug report."""
