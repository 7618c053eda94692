#!/usr/bin/env python3
"""Has a release write the archives that README.md describes.

    write.py PATH/TO/quorate COMMIT [ARCHIVE ...]

Needs GNU tar, cp and xz. Serves on 127.0.0.1, on ports from 12000 to 16999.
"""
import json
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
import zlib

PROGRAM, COMMIT = os.path.abspath(sys.argv[1]), sys.argv[2]
# What a release can store follows from its feature level. Later releases can store everything.
LEVEL = {"591f9c0": 7, "8da1496": 12, "c345f54": 16}.get(COMMIT, 17)
FAR = 4102444800  # 2100-01-01
CLIENTS, ACCOUNTS = 8, 6
TIMEOUT_S = 300


def encode(words):
    words = [it if isinstance(it, bytes) else str(it).encode() for it in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words)


def eventually(what, done):
    end = time.monotonic() + TIMEOUT_S
    while time.monotonic() < end:
        try:
            if result := done():
                return result
        except (OSError, Refused):
            pass
        time.sleep(0.2)
    sys.exit(f"gave up waiting: {what}")


class Refused(Exception):
    """An error reply, or a failed `quorate` command."""


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.replies = self.socket.makefile("rb")

    def __call__(self, *words):
        """Returns the reply. A single argument is split at spaces."""
        return self.exchange(words[0].split() if len(words) == 1 else words)[0]

    def pipeline(self, lines):
        """The commands share journal frames, which keeps the archives small."""
        self.socket.sendall(b"".join(encode(it.split()) for it in lines))
        for _ in lines:
            self.read()

    def exchange(self, words):
        """Returns the reply, and its bytes."""
        self.socket.sendall(encode(words))
        return self.read()

    def read(self):
        line = self.replies.readline()
        kind, text = line[:1], line[1:-2]
        if not line:
            raise ConnectionError
        if kind == b"-":
            raise Refused(text.decode())
        if kind in b"+:" or text == b"-1":
            return (None if kind in b"$*" else text), line
        if kind == b"$":
            body = self.replies.read(int(text) + 2)
            return body[:-2], line + body
        items = [self.read() for _ in range(int(text))]
        return [it[0] for it in items], line + b"".join(it[1] for it in items)


class Node:
    def __init__(self, archive, name, at, *flags):
        self.archive, self.name, self.port = archive, name, archive.port + at
        self.address, self.peer_address = (f"127.0.0.1:{self.port + it}" for it in (0, 5))
        self.flags = ["--listen", self.address, "--data", name, "--workers", "1", *flags]
        self.log_path = archive.directory.parent / f"{name}.log"
        archive.nodes.append(self)

    def start(self):
        with open(self.log_path, "a") as log:
            self.process = subprocess.Popen(
                [PROGRAM, "serve", *self.flags], cwd=self.archive.directory, stdout=log, stderr=log
            )
        eventually(f"node {self.name}", lambda: self.process.poll() is not None or self.client()("PING"))
        assert self.process.poll() is None, self.log()
        return self

    def client(self):
        return Client(self.port)

    def log(self):
        return self.log_path.read_text()

    def run(self, line):
        return self.archive.run(f"{line} --at {self.address}")

    def wait_until_healthy(self):
        eventually("a healthy cluster", lambda: self.run("status"))


def stop(nodes, how="kill"):
    for node in nodes:
        getattr(node.process, how)()
    for node in nodes:
        node.process.wait()


def restart(nodes):
    """A node that is stopped writes its tables."""
    stop(nodes, "terminate")
    for node in nodes:
        node.start()


class Archive:
    def __init__(self, name, work):
        self.name, self.directory, self.nodes = name, work / name, []
        self.directory.mkdir()
        # Members remember their ports. Tests of archives with different ones can run at once.
        self.port = 12000 + zlib.crc32(f"{COMMIT}/{name}".encode()) % 250 * 20

    def run(self, line):
        done = subprocess.run([PROGRAM, *line.split()], check=False, cwd=self.directory, capture_output=True, text=True)
        if done.returncode:
            raise Refused(line, done.stdout, done.stderr)
        return done

    def write(self, name, text):
        (self.directory / name).write_text(text)

    def record(self, client, commands):
        with open(self.directory / "replies.resp", "ab") as file:
            file.writelines(encode(words) + client.exchange(words)[1] for words in commands)

    def record_keys(self, client, pattern):
        self.record(client, [["KEYS", pattern]])
        self.record_values(client, sorted(client("KEYS", pattern)))

    def record_values(self, client, keys):
        for key in keys:
            reads = {
                b"none": [],
                b"string": [["GET", key]],
                b"hash": [["HGETALL", key]],
                b"list": [["LRANGE", key, 0, -1]],
                b"set": [["SMEMBERS", key]],
                b"zset": [["ZRANGE", key, 0, -1, "WITHSCORES"]],
                b"stream": [["XRANGE", key, "-", "+"], ["XPENDING", key, "group"]],
            }[client("TYPE", key)]
            self.record(client, [["PEXPIRETIME", key], *reads])

    def pack(self):
        target = pathlib.Path(__file__).resolve().parent / COMMIT / f"{self.name}.tar.xz"
        target.parent.mkdir(exist_ok=True)
        sparse = self.directory.with_suffix(".sparse")
        subprocess.run(["cp", "-a", "--sparse=always", self.directory, sparse], check=True)
        flags = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0"]
        subprocess.run(["tar", "-C", sparse, *flags, "-I", "xz -9", "-cf", target, "."], check=True)
        print(f"{COMMIT}/{target.name}: {target.stat().st_size} bytes")


def fill_space(client, prefix, numbers):
    """Uses only commands that every kind of space takes."""
    lines = []
    for n in numbers:
        lines += [
            f"SET {prefix}string:{n % 4} value:{n}",
            f"INCRBY {prefix}counter {n}",
            f"HSET {prefix}hash field:{n} {n}",
            f"SADD {prefix}set {n} member:{n}",
            f"ZADD {prefix}scores {n}.5 member:{n}",
            f"RPUSH {prefix}list {n}",
        ]
    lines += [
        f"DEL {prefix}string:{n % 4}",
        f"HDEL {prefix}hash field:{n - 1}",
        f"SREM {prefix}set member:{n - 1}",
        f"EXPIREAT {prefix}string:{(n - 1) % 4} {FAR + n}",
    ]
    client.pipeline(lines)


def fill(node, level, prefixes, numbers):
    """Writes values of every type. A second call changes them."""
    client = node.client()
    for prefix in ["", *prefixes]:
        fill_space(client, prefix, numbers)
    for n in numbers:
        lines = [f"XADD stream {n + 1}-1 n {n}", f"SETBIT bits {n * 7} 1", f"PFADD visitors visitor:{n}"]
        client.pipeline([*lines, f"INCRBYFLOAT float {n}.25", f"GEOADD places {n} {n} place:{n}"])
    if numbers[0] == 0:
        client("XGROUP CREATE stream group 0")
        client("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('twice', function(_, a) return a[1] * 2 end)")
    client("XREADGROUP GROUP group reader COUNT 2 STREAMS stream >")
    client(f"XDEL stream {n}-1")
    client(f"PEXPIREAT hash {FAR}123")
    client("LTRIM list 1 -2")
    client("SET", b"\xff\x00binary", b"\x00\r\n\xff")
    client(f"ACL SETUSER reader on >secret ~hash:{n} +@read")
    for line in ["MULTI", "INCR first", "DECR second", "EXEC"]:
        client(line)
    if level >= 16:
        client(f"HEXPIREAT hash {FAR} FIELDS 1 field:{n}")
    if level >= 12:
        client("SELECT 3")
        fill_space(client, "three:", numbers)


def fill_large(client):
    """Writes a value that takes chunks and pieces, and collections that take several table records."""
    client("SET", "long", b"\x00\xff" * 140_000)
    for name in ["large", "dropped"]:
        client("HSET", name, *(it for n in range(200) for it in (n, "v" * 100)))


def change_large(client):
    client("SETRANGE", "long", 90_000, "a changed chunk")
    client("HDEL large 7")
    client("DEL dropped")


def record(archive, node, level, pattern="*"):
    client = node.client()
    archive.record_keys(client, pattern)
    archive.record(client, [["FCALL", "twice", 0, 21], ["ACL", "GETUSER", "reader"]])
    if level >= 16:
        archive.record(client, [["HEXPIRETIME", "hash", "FIELDS", 3, "field:0", "field:4", "field:9"]])
    if level >= 12:
        archive.record(client, [["SELECT", 3]])
        archive.record_keys(client, "*")
        archive.record(client, [["SELECT", 0]])


def standalone(archive, how):
    spaces = {"other:": ""} | ({"ev:": 'consistency = "eventual"'} if LEVEL >= 12 else {})
    space = '[[space]]\nname = "{}"\nprefix = "{}"\nshards = 1\n{}\n'
    archive.write("quorate.toml", "".join(space.format(it[:-1], it, more) for it, more in spaces.items()))
    node = Node(archive, "a", 0, "--config", "quorate.toml").start()
    fill(node, LEVEL, spaces, range(5))
    fill_large(node.client())
    restart([node])
    fill(node, LEVEL, spaces, range(5, 10))
    change_large(node.client())
    record(archive, node, LEVEL)
    if how == "backup":
        node.run("backup create backup")
    stop([node], "terminate" if how == "terminate" else "kill")
    if how == "backup":
        shutil.rmtree(archive.directory / "a")


def unescaped(archive):
    node = Node(archive, "a", 0).start()
    client = node.client()
    client("SET", "\0dbase", "value", "EXAT", FAR)
    client("RPUSH", "\0db1list", "a", "b")
    client("SET", "\0db2unread", "saved")
    stop([node], "terminate")


def start_joined(archive, *flags):
    nodes, join = [], []
    for at, name in enumerate("abc"):
        node = Node(archive, name, at, "--name", name, "--region", "eu", *flags, *join)
        node.flags += ["--peer-listen", node.peer_address]
        nodes.append(node.start())
        if not join:
            address, token = node.client()("QUORATE CLUSTER TOKEN")
            join = ["--join", address.decode(), "--token", token.decode()]
    nodes[0].wait_until_healthy()
    archive.write("port", f"{archive.port}\n")
    return nodes


def create_spaces(node, level):
    """Returns their prefixes."""
    spaces = {}
    if level >= 12:
        spaces |= {"ev:": "--consistency eventual", "paxos:": "--consensus paxos"}
    if level >= 16:
        spaces |= {"strict:": "--regions eu --strict"}
    for prefix, flags in spaces.items():
        node.run(f"space create {prefix[:-1]} --prefix {prefix} --shards 1 {flags}")
    if level >= 12:
        eventually("three replicas", lambda: "ev 3 0 0 " in " ".join(node.run("status").stdout.split()))
    node.wait_until_healthy()
    return spaces


def kill_during_transfers(archive, nodes, victims):
    """Each client moves money between accounts in several shards, so the kill leaves some in doubt."""
    acknowledged = [0] * CLIENTS

    def transfer(at):
        client = nodes[at % len(nodes)].client()
        try:
            while True:
                client("MULTI")
                for account in range(ACCOUNTS):
                    client(f"INCRBY account:{at}:{account} {1 - account % 2 * 2}")
                client("EXEC")
                acknowledged[at] += 1
        except (OSError, Refused):
            pass

    threads = [threading.Thread(target=transfer, args=[at]) for at in range(CLIENTS)]
    for thread in threads:
        thread.start()
    while min(acknowledged) < 2 and all(it.is_alive() for it in threads):
        time.sleep(0.001)
    stop(victims)
    for thread in threads:
        thread.join()
    assert min(acknowledged) >= 2, acknowledged
    archive.write("transfers.json", json.dumps(acknowledged))


def joined(archive, level=LEVEL, *flags):
    nodes = start_joined(archive, *flags)
    first = nodes[0]
    spaces = create_spaces(first, level)
    fill(first, level, spaces, range(5))
    fill_large(first.client())
    restart(nodes)
    first.wait_until_healthy()
    fill(first, level, spaces, range(5, 10))
    change_large(first.client())
    first.wait_until_healthy()
    if level >= 16:
        report = first.run("residency report")
        archive.write("residency.json", report.stdout)
        archive.write("residency.head", report.stderr.split("head: ")[1].split()[0])
    record(archive, first, level, "[^ae]*")
    client = first.client()
    keys = {*client("KEYS ev:*"), *(b"ev:string:%d" % n for n in range(4))}
    kill_during_transfers(archive, nodes, nodes[1:])
    if level >= 12:
        fill_space(client, "ev:", range(10, 13))
        archive.record_values(client, sorted(keys))
    stop([first])


def cluster_backup(archive):
    nodes = start_joined(archive)
    spaces = create_spaces(nodes[0], LEVEL)
    fill(nodes[0], LEVEL, spaces, range(5))
    nodes[0].wait_until_healthy()
    record(archive, nodes[0], LEVEL)
    archive.write("backup.key", os.urandom(32).hex())
    nodes[0].run("backup create backup --key-file backup.key" + (" --region eu" if LEVEL >= 16 else ""))
    stop(nodes)
    for node in nodes:
        shutil.rmtree(archive.directory / node.name)


def static(archive):
    peers = ",".join(f"{at + 1}=127.0.0.1:{archive.port + 5 + at}" for at in range(3))
    nodes = [Node(archive, "abc"[at], at, "--node", str(at + 1), "--peers", peers) for at in range(3)]
    with socket.create_server(("127.0.0.1", archive.port + 6)) as second:
        nodes[0].start()
        with second.accept()[0] as link:
            (archive.directory / "hello").write_bytes(link.recv(4096))
    for node in nodes[1:]:
        node.start()
    nodes[0].wait_until_healthy()
    # A static cluster has no databases.
    fill_space(nodes[0].client(), "", range(5))
    restart(nodes)
    nodes[0].wait_until_healthy()
    fill_space(nodes[0].client(), "", range(5, 10))
    archive.record_keys(nodes[0].client(), "[^a]*")
    kill_during_transfers(archive, nodes, nodes)


def sort_into_map(archive, source):
    nodes = start_joined(archive)
    client = nodes[0].client()
    client("ACL SETUSER app on >secret")
    client("RPUSH list item")
    client("SORT", source, "BY", "w*", "STORE", "\0quorate:map")
    stop(nodes, "terminate")


def start_byzantine(archive):
    """Returns four replicas and a gateway."""
    nodes, members = [], ""
    for at in range(5):
        node = Node(archive, f"m{at}", at, "--name", f"m{at}")
        node.flags += ["--peer-listen", node.peer_address]
        nodes.append(node.start())
        role = f"--address 127.0.0.1:{archive.port + 10 + at}" if at < 4 else "--gateway"
        members += node.run(f"space key ledger --member m{at} {role}").stdout + "\n"
    archive.write("members.toml", members)
    create = "space create ledger --prefix l: --consistency byzantine --members members.toml"
    if COMMIT not in ("c345f54", "aa09bbe8"):
        create += " --writers m4"
    archive.write("v1.toml", archive.run(create).stdout)
    for node in nodes:
        node.run("space accept v1.toml")
    eventually("the space", lambda: nodes[4].client()("EXISTS l:a"))
    nodes[4].wait_until_healthy()
    archive.write("port", f"{archive.port}\n")
    return nodes


def checkpoint(client):
    """Writes enough for the replicas of a byzantine space to take a checkpoint."""
    for _ in range(4):
        eventually("a write", lambda: client("SET", "l:filler", "x" * 700_000))
    eventually("a write", lambda: client("DEL l:filler"))


def byzantine(archive):
    nodes = start_byzantine(archive)
    client = nodes[4].client()
    # Each command costs a block with its signatures, so there are few.
    client("HSET l:hash a 1 b 2")
    checkpoint(client)
    client(f"SET l:string value EXAT {FAR}")
    archive.write("paid.receipt", client("QUORATE RECEIPT INCRBY l:balance 100")[-1].decode())
    archive.record(client, [["HGETALL", "l:hash"], ["EXPIRETIME", "l:string"], ["KEYS", "l:*"]])
    stop(nodes)


def delete_many(client):
    """Leaves 1,000 keys, and a checkpoint that has deleted 2,000."""
    client("MSET", *(it for n in range(3000) for it in (f"l:{n}", "v")))
    checkpoint(client)
    client("DEL", *(f"l:{n}" for n in range(2000)))
    checkpoint(client)


def scan_stopped(archive):
    nodes = start_byzantine(archive)
    client = nodes[4].client()
    delete_many(client)
    # The reads make the earlier decisions durable.
    for line in ["SCAN 0 MATCH l:*", "SET l:balance 100", "GET l:balance", "GET l:balance"]:
        client(line)
    restart(nodes[:4])
    eventually("the space to stop", lambda: sum("differs from the quorum's" in it.log() for it in nodes) > 1)
    stop(nodes)


def scan_cut_off(archive):
    def copies(node, text):
        journal = archive.directory / node.name / "byzantine/ledger/journal"
        return sum(it.read_bytes().count(text) for it in journal.iterdir())

    nodes = start_byzantine(archive)
    client = nodes[4].client()
    delete_many(client)
    for line in ["EXISTS l:before-the-scan", "SCAN 0 MATCH l:*", "SET l:balance 100", "EXISTS l:after-the-write"]:
        client(line)
    for node in nodes[:4]:
        eventually("the write", lambda node=node: copies(node, b"l:after-the"))
    # Each replica diverges, fetches the blocks up to the SCAN again, and cuts off the others.
    for node in nodes[:2]:
        stop([node])
        node.start()
        eventually("two transfers", lambda node=node: node.log().count("installed a snapshot") > 1)
        stop([node])
    stop(nodes[2:4])
    before = {node: copies(node, b"l:before-the-scan") for node in nodes[2:4]}
    for node in nodes[:4]:
        node.start()
    for node, count in before.items():
        eventually("a rewrite", lambda node=node, count=count: copies(node, b"l:before-the-scan") > count)
    stop(nodes)


# Each archive's name, whether this release writes it, and how.
ARCHIVES = [
    ("stopped", True, lambda it: standalone(it, "terminate")),
    ("killed", True, lambda it: standalone(it, "kill")),
    ("joined", True, joined),
    ("static", True, static),
    ("backup", LEVEL >= 12, lambda it: standalone(it, "backup")),
    ("cluster-backup", LEVEL >= 12, cluster_backup),
    ("byzantine", LEVEL >= 16, byzantine),
    ("unescaped", COMMIT == "591f9c0", unescaped),
    ("map-replaced", COMMIT == "8da1496", lambda it: sort_into_map(it, "list")),
    ("map-deleted", COMMIT == "8da1496", lambda it: sort_into_map(it, "missing")),
    ("scan-stopped", COMMIT == "c345f54", scan_stopped),
    ("scan-cut-off", COMMIT == "c345f54", scan_cut_off),
    ("held-back", COMMIT == "aa09bbe8", lambda it: joined(it, 16, "--level", "16")),
]

if LEVEL >= 17:
    os.environ["QUORATE_SHARDS"] = "4"
for name, is_written, write in ARCHIVES:
    if is_written and name in (sys.argv[3:] or [name]):
        with tempfile.TemporaryDirectory() as work:
            archive = Archive(name, pathlib.Path(work))
            try:
                write(archive)
            finally:
                stop([it for it in archive.nodes if hasattr(it, "process")])
            archive.pack()
