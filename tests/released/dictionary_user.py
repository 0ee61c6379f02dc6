"""A program that uses one dictionary or replica at a time, with either library: ``dictionary_user.py URL``.

A line of the input is the name of a method of ``User`` and its arguments in JSON. The answer is a list of the
result, and of the type and the text of its exception.
"""

import json
import sys

import vsync

LIMIT_S = 60


class User:
    def __init__(self, url):
        self.client, self.opened = vsync.connect(url), None

    def open(self, name):
        self.opened = vsync.ReplicatedDict(self.client, name)
        return self.call("copy")

    def append(self, name, text):
        """Write to a replica whose state is all its writes in a row, and return that."""
        state = bytearray()

        def load(data):
            state[:] = data

        with vsync.Replica(self.client, name, apply=state.extend, save=lambda: bytes(state), load=load) as replica:
            replica.write(text.encode(), LIMIT_S)
        return state.decode()

    def call(self, method, *arguments):
        return getattr(self.opened, method)(*arguments, timeout=LIMIT_S)


def main(url):
    user = User(url)
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        try:
            answer = [getattr(user, name)(*arguments), None, None]
        except vsync.VsyncError as error:
            answer = [None, type(error).__name__, str(error)]
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
