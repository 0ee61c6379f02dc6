"""The clients of one web server, at the top of a module and with default arguments."""

import os

import dlm

NODE = os.environ["NODE"]
URLS = {"local": os.environ["LOCAL_URL"], "remote": os.environ["REMOTE_URL"]}
CLIENTS = {kind: dlm.Client(url) for kind, url in URLS.items()}
ASYNC_CLIENTS = {kind: dlm.AsyncClient(url) for kind, url in URLS.items()}
TIMEOUT_S = 60
