"""A trial of hundreds of workers that divide shards and watch their owners, on three daemons."""
