"""How the table stores its names, which may be millions, and their history."""
