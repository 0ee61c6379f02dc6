"""``dlm.AsyncClient``: the client for asyncio. It shares its logic with the client for threads."""
