"""A holder program for test_remote_holders.py with a bug on purpose: it adds a span of 0 to ``asked``.

Unlike the example client, it lets a suspended lock become valid again, and stays with a node that gives no lease.
"""

import contextlib
import itertools
import select
import socket
import ssl
import sys
import time

import msgpack


def now():
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


def connect(host, port, key_file):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_cert_chain(key_file)
    context.load_verify_locations(key_file)
    return context.wrap_socket(socket.create_connection((host, int(port))))


class Session:
    def __init__(self, connection, names):
        self.connection, self.names, self.unread = connection, dict(enumerate(names, 1)), b""
        self.grants, self.lost, self.is_open = {}, set(), True
        self.generation = self.deadline = 0
        self.send("vsync", 1, {"name": "holder", "strict": True})
        self.send(0, "dlm", "reads_marks", {"in_order": True})
        for h, name in self.names.items():
            self.send(h, "dlm", "lock", {"h": h, "name": name, "mode": 5})

    def send(self, *frame):
        body = msgpack.packb(frame)
        with contextlib.suppress(OSError):  # the next read fails too
            self.connection.sendall(len(body).to_bytes(4) + body)

    def receive(self):
        while self.is_open and select.select([self.connection], [], [], 0)[0]:
            try:
                data = self.connection.recv(1 << 16)
            except OSError:
                data = b""
            self.is_open, self.unread = bool(data), self.unread + data
            while len(self.unread) >= (end := 4 + int.from_bytes(self.unread[:4])):
                self.handle(msgpack.unpackb(self.unread[4:end]))
                self.unread = self.unread[end:]

    def handle(self, frame):
        match frame:
            case ["lease", asked, generation, span, *_]:
                self.generation, self.deadline = generation, asked + span * 99 // 101  # the bug
            case ["error", *_]:
                self.is_open = False
            case [0, "dlm", "lost", {"h": h, "reason": reason}]:
                self.lost.add(h)
                if reason == "broken":
                    self.send(0, "dlm", "confirm_break", {"h": h})
            case [h, True, grant] if h in self.names:
                self.grants[h] = grant

    def state(self, h):
        generation = self.grants[h]["generation"]
        if not self.is_open or h in self.lost or self.generation > generation:
            return "lost"
        return "valid" if self.generation == generation and now() < self.deadline else "suspended"


def main(host, port, key_file, *names):
    session = Session(connect(host, port, key_file), names)
    for step in itertools.count():
        if step % 12 == 0:
            session.send("lease", now())
        if step % 5 == 0:
            session.send(1000 + step, "dlm", "in_use", {})
        session.receive()
        for h, grant in session.grants.items():
            print(now(), session.names[h], grant["fence"], session.state(h), flush=True)
        time.sleep(0.02)


if __name__ == "__main__":
    main(*sys.argv[1:])
