"""Live pictures of a cluster: the page of ``vsync web`` and the screen of ``vsync top``. See docs/monitoring.md."""
