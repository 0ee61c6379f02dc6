"""Small helpers that many packages use. They know nothing of rings and locks."""
