"""Requests to the web servers that the tests start."""

import contextlib
import http.client
import json

from tests.frameworks.pages import PATIENCE_S


def post(port, path="/invoices"):
    """Return status and body, or ``None`` while the server does not listen."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, PATIENCE_S)) as connection:
        try:
            connection.request("POST", path)
        except ConnectionRefusedError:
            return None
        response = connection.getresponse()
        is_json = response.headers.get_content_type() == "application/json"
        return response.status, json.load(response) if is_json else response.read().decode()
