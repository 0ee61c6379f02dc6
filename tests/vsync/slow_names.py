"""A name server for the names under ``.test``, which answers only for those that a directory lists."""

import socket
import time
from pathlib import Path


def install(folder):
    """A lookup blocks until the directory has a file of that name, which contains the IP address."""
    real = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        if isinstance(host, str) and host.endswith(".test"):
            while not (file := Path(folder, host)).exists():
                time.sleep(0.02)
            host = file.read_text()
        return real(host, *arguments, **options)

    socket.getaddrinfo = getaddrinfo
