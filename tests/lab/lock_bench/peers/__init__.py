"""Other lock services that ``lock_bench --peers`` measures: their servers and their clients."""
