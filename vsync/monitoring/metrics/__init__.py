"""``vsync metrics``: a daemon's status for Prometheus, and probes for Kubernetes.

The exporter is a process of its own. So HTTP takes no time from the ring's thread, and a daemon that hangs or has
ended is still reported. Only ``exporter`` needs the extra ``metrics``.
"""
