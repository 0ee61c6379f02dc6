"""The requests of clients: a function for each verb. ``verbs`` has the table of all."""
