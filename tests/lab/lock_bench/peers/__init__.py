"""Other lock services that ``dlm bench --peers`` measures: their servers and their clients."""
