"""A connection plugin for Ansible that reaches the hosts of ``tests.operating.container`` instead of using ssh."""

import shlex
import subprocess
from pathlib import Path

from ansible.errors import AnsibleError
from ansible.plugins.connection import ConnectionBase

DOCUMENTATION = """
name: nsenter
short_description: Run tasks in the namespaces of a process
description: Run tasks as root in the namespaces of a process.
author: vsync
extends_documentation_fragment: [connection_pipelining]
options:
  pid:
    description: Process 1 of the host.
    type: int
    required: true
    vars: [{name: nsenter_pid}]
"""
#: Like the ``secure_path`` of sudo on Red Hat, it lacks the folder into which ``vsync install`` links the command.
ENV = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}


class Connection(ConnectionBase):
    transport = "nsenter"
    has_pipelining = True

    def _connect(self):
        self._connected = True
        return self

    def exec_command(self, cmd, in_data=None, sudoable=True):
        enter = ["nsenter", f"--target={self.get_option('pid')}", "-m", "-u", "-i", "-n", "-p", "-C", "-r", "-w"]
        done = subprocess.run([*enter, "sh", "-c", cmd], input=in_data or b"", env=ENV, capture_output=True)
        return done.returncode, done.stdout, done.stderr

    def put_file(self, in_path, out_path):
        self._must(f"cat > {shlex.quote(out_path)}", Path(in_path).read_bytes())

    def fetch_file(self, in_path, out_path):
        Path(out_path).write_bytes(self._must(f"cat {shlex.quote(in_path)}"))

    def close(self):
        self._connected = False

    def _must(self, script, data=None):
        code, output, errors = self.exec_command(script, data)
        if code:
            raise AnsibleError(f"{script} failed: {errors.decode()}")
        return output
