"""Real nodes for the pages to show."""

import contextlib
import os
import socket
import subprocess
import tempfile

from harness import eventually, free_ports

BINARY = os.environ["BINARY"]


class Node:
    def __init__(self, directory, *args):
        self.port, self.peer_port, self.http_port = free_ports(3)
        self.url = f"http://127.0.0.1:{self.http_port}/"
        self.args = ["--data", f"{directory}/{self.port}", "--workers", "1", *args]
        self.args += ["--listen", str(self.port), "--http", str(self.http_port)]
        self.args += ["--peer-listen", f"127.0.0.1:{self.peer_port}"]
        self.start()

    def start(self):
        command = [BINARY, "serve", "--log", "error", *self.args]
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        eventually("the node answers", self.answers)

    def answers(self):
        assert self.process.poll() is None, "the node has ended"
        with contextlib.suppress(OSError):
            return self.call("PING")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def call(self, *commands):
        """The lines of the replies to inline commands."""
        with socket.create_connection(("127.0.0.1", self.port)) as client:
            client.sendall("".join(f"{command}\r\n" for command in (*commands, "QUIT")).encode())
            return client.makefile().read().splitlines()[:-1] or ["closed"]

    def run(self, *args):
        command = [BINARY, *args, "--at", f"127.0.0.1:{self.port}"]
        return subprocess.run(command, capture_output=True, text=True)


class Nodes:
    def __init__(self, directory):
        self.directory = directory
        self.all = []

    def start(self, *args):
        self.all.append(Node(self.directory, *args))
        return self.all[-1]

    def join(self, *args):
        _, _, address, _, token = self.all[0].call("QUORATE CLUSTER TOKEN")
        return self.start("--join", address, "--token", token, *args)


@contextlib.contextmanager
def nodes():
    with tempfile.TemporaryDirectory() as directory:
        it = Nodes(directory)
        try:
            yield it
        finally:
            for node in it.all:
                node.kill()
