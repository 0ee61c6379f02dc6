"""``vsync report``: what a bug report needs, without secrets."""
