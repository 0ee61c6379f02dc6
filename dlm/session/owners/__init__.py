"""Who owns a lock of a blocking client, when threads run the jobs of many requests."""
