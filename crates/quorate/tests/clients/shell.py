"""Types at `quorate cli`. Arguments: the binary and a port."""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pexpect

binary, port = sys.argv[1:]
# The editor moves the cursor after a prompt. Replies can contain "> " too.
PROMPT = "> \r"


def start(home):
    env = {"HOME": home, "TERM": "xterm"}
    shell = pexpect.spawn(binary, ["cli", "-p", port], env=env, encoding="utf-8", timeout=60)
    shell.expect_exact(PROMPT)
    return shell


def enter(shell, keys, expected):
    shell.send(keys + "\r")
    shell.expect_exact(expected)
    shell.expect_exact(PROMPT)


with tempfile.TemporaryDirectory() as home:
    shell = start(home)
    enter(shell, "select 3", "[3]")
    enter(shell, "incrbyf\tn 2", '"2"')
    enter(shell, "CONFIG RES\t", "OK")
    enter(shell, "help get", "GET key")
    # A paste without brackets, longer than the editor's buffer.
    enter(shell, "\r".join(["incr pasted"] * 100), "(integer) 100")
    shell.send("subscribe news\r")
    shell.expect_exact("(integer) 1")
    os.kill(shell.pid, signal.SIGSTOP)
    os.waitpid(shell.pid, os.WUNTRACED)
    os.kill(shell.pid, signal.SIGCONT)
    subprocess.run([binary, "cli", "-p", port, "publish", "news", "resumed"], check=True)
    shell.expect_exact('"resumed"')
    shell.sendintr()
    shell.expect_exact("not connected[3]> ")
    assert "lost" not in str(shell.before)
    enter(shell, "multi", "(TX)")
    subprocess.run([binary, "cli", "-p", port, "client", "kill", "type", "normal"], check=True)
    enter(shell, "incr n", "lost")
    enter(shell, "incr n", "DISCARD")
    enter(shell, "discard", "lost")
    enter(shell, "get n", '"2"')
    for line in ("auth secret", "2 auth secret", "redis-cli -a secret ping"):
        enter(shell, line, "(error)")
    shell.sendeof()
    shell.expect(pexpect.EOF)
    assert "secret" not in Path(home, ".quorate_history").read_text()
    enter(start(home), "\x1b[A", "(nil)")
