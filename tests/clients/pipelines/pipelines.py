"""Random pipelines of stock clients, to redis-server and to Kontiki: the replies are the same, and all come.

    python pipelines.py --count 300 --redis PORT --node node PORT...

The seed is printed first. Each pipeline has a seed of its own; --seed N --count 1 runs that one alone.
"""

import argparse
import concurrent.futures
import hashlib
import json
import math
import os
import random
import subprocess
import sys
import threading
import time

import redis

# A pipeline without its last reply after so long is stuck.
STUCK_SECONDS = 60

BYTES_MAX = 30_000_000
COMMANDS_MAX = 5000
VALUE_MAX = 1_000_000


def block():
    state, found = 1, bytearray()
    for _ in range(1 << 16):
        state = (state * 75 + 74) % 65537
        found.append(state & 255)
    return bytes(found)


# An argument is a text, or the offset and length of a part of this.
VALUES = block() * 18


class Pipeline:
    """The commands of one seed, and who sends them how."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.seed = seed
        self.way = self.random.choices(list(WAYS), [3, 3, 3, 3, 1])[0]
        # Few are large, so that many fit the time.
        large = self.random.random() < 0.04
        # One step more may bring eight values.
        self.bytes_max = BYTES_MAX - 8 * VALUE_MAX if large else 10 ** self.random.uniform(3, 5.5)
        self.value_max = VALUE_MAX if large else 100_000
        self.mean = 10 ** self.random.uniform(0, 6 if large else 4.5)
        self.keys = [f"p{seed}:{number}" for number in range(self.random.randint(1, 12))]
        # No shorter than the values are.
        self.sizes = dict.fromkeys(self.keys, 0)
        self.written = self.read = 0
        self.commands = []
        wanted = int(10 ** self.random.uniform(0, math.log10(COMMANDS_MAX)))
        while len(self.commands) < wanted:
            self.add()
            if max(self.written, self.read) > self.bytes_max:
                break

    def size(self):
        return min(int(self.random.expovariate(1 / self.mean)), self.value_max)

    def value(self, size=None):
        size = self.size() if size is None else size
        self.written += size
        return [self.random.randrange(1 << 16), size]

    def command(self, *args, reads=0):
        self.written += sum(len(arg) + 8 for arg in args if isinstance(arg, str))
        self.read += reads + 5
        self.commands.append(list(args))

    def add(self):
        if self.random.random() < 0.03:
            self.transaction()
        else:
            self.random.choice(KINDS)(self, self.random.choice(self.keys))

    def transaction(self):
        self.command("MULTI")
        before = self.written + self.read
        for _ in range(self.random.randint(0, 20)):
            # What a transaction writes is one entry of the log.
            if self.written + self.read - before > 2 * VALUE_MAX:
                break
            self.random.choice(KINDS)(self, self.random.choice(self.keys))
        self.command(self.random.choice(["EXEC", "EXEC", "EXEC", "DISCARD"]))

    def grows(self, key, size):
        self.sizes[key] = max(self.sizes[key], size)

    def set(self, key):
        value = self.value()
        options = self.random.choice([[]] * 6 + [["NX"], ["XX"], ["GET"], ["EXAT", "9000000000"], ["KEEPTTL"]])
        self.command("SET", key, value, *options, reads=self.sizes[key] if options == ["GET"] else 0)
        self.grows(key, value[1])

    def get(self, key):
        name = self.random.choice(["GET"] * 6 + ["GETDEL", "GETEX"])
        self.command(name, key, reads=self.sizes[key])

    def getset(self, key):
        value = self.value()
        self.command("GETSET", key, value, reads=self.sizes[key])
        self.grows(key, value[1])

    def append(self, key):
        value = self.value(min(self.size(), 2000))
        if self.sizes[key] + value[1] <= VALUE_MAX:
            self.command("APPEND", key, value)
            self.sizes[key] += value[1]

    def ranges(self, key):
        start, length = self.random.randint(-50, 2000), self.random.randint(0, 2000)
        if self.random.random() < 0.5:
            self.command("GETRANGE", key, str(start), str(start + length), reads=length)
        else:
            self.command("SETRANGE", key, str(start), self.value(length))
            self.grows(key, start + length)

    def number(self, key):
        name = self.random.choice(["INCR", "DECR", "INCRBY", "DECRBY", "SET"])
        amount = [str(self.random.randint(-99, 99))] if name in ("INCRBY", "DECRBY", "SET") else []
        self.command(name, key, *amount)
        self.grows(key, 20)

    def several(self, key):
        others = self.random.choices(self.keys, k=self.random.randint(1, 4))
        name = self.random.choice(["MGET", "DEL", "UNLINK", "EXISTS", "TOUCH"])
        self.command(name, key, *others, reads=sum(self.sizes[one] for one in [key, *others]))

    def set_several(self, key):
        other, values = self.random.choice(self.keys), [self.value(), self.value()]
        self.command(self.random.choice(["MSET", "MSETNX"]), key, values[0], other, values[1])
        self.grows(key, values[0][1])
        self.grows(other, values[1][1])

    def look(self, key):
        self.command(self.random.choice(["STRLEN", "TYPE", "EXPIRETIME", "PERSIST", "BITCOUNT"]), key)

    def expiry(self, key):
        # Never due, and the same whenever it is asked for.
        self.command("EXPIREAT", key, str(self.random.randint(9_000_000_000, 9_100_000_000)))

    def bits(self, key):
        offset, bit = str(self.random.randint(0, 9000)), self.random.choice("01")
        rest = {
            "SETBIT": [offset, bit],
            "GETBIT": [offset],
            "BITPOS": [bit],
            "BITFIELD": ["INCRBY", "u8", offset, "3", "GET", "i5", offset],
        }
        name = self.random.choice(list(rest))
        self.command(name, key, *rest[name])
        self.grows(key, 1200)

    def two(self, key):
        other = self.random.choice(self.keys)
        name = self.random.choice(["RENAME", "COPY", "BITOP"])
        self.command(*(["BITOP", "XOR", other, key, other] if name == "BITOP" else [name, key, other]))
        self.grows(other, self.sizes[key])

    def connection(self, key):
        self.command(*self.random.choice([["PING"], ["ECHO", key], ["GET"], ["NOSUCH", key], ["SELECT", "0"]]))


KINDS = [Pipeline.set] * 6 + [Pipeline.get] * 8 + [
    Pipeline.getset, Pipeline.append, Pipeline.ranges, Pipeline.number, Pipeline.several,
    Pipeline.set_several, Pipeline.look, Pipeline.expiry, Pipeline.bits, Pipeline.two, Pipeline.connection,
]


def argument(given):
    return given if isinstance(given, str) else VALUES[given[0] : given[0] + given[1]]


def shown(reply):
    """A reply in few bytes, the same for each library."""
    if isinstance(reply, (list, tuple)):
        return [shown(one) for one in reply]
    if reply is None or isinstance(reply, int):
        return reply
    if isinstance(reply, Exception):
        return f"error {reply}"
    reply = reply.encode() if isinstance(reply, str) else reply
    if len(reply) <= 64:
        return reply.decode("latin1")
    return f"{len(reply)} {hashlib.md5(reply).hexdigest()}"


def pipeline_of_redis_py(port, commands, _):
    client = redis.Redis(port=port, protocol=2, socket_timeout=STUCK_SECONDS)
    client.response_callbacks.clear()
    with client, client.pipeline(transaction=False) as pipe:
        for args in commands:
            pipe.execute_command(*map(argument, args))
        return [shown(reply) for reply in pipe.execute(raise_on_error=False)]


def late_reader(port, commands, seed):
    """Writes everything, and reads some time after that."""
    connection = redis.Connection(port=port, protocol=2, socket_timeout=STUCK_SECONDS)
    replies = []
    try:
        connection.connect()
        connection.send_packed_command(connection.pack_commands([map(argument, args) for args in commands]))
        time.sleep(seed % 4 / 10)
        for _ in commands:
            try:
                replies.append(shown(connection.read_response()))
            except redis.ResponseError as error:
                replies.append(shown(error))
    finally:
        connection.disconnect()
    return replies


class Node:
    """A process of client.js for each thread."""

    command = ["node"]
    local = threading.local()

    def __init__(self, library):
        self.library = library

    def __call__(self, port, commands, _):
        process = getattr(self.local, "process", None)
        if process is None or process.poll() is not None:
            process = self.local.process = subprocess.Popen(
                self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
        stuck = threading.Timer(STUCK_SECONDS, process.kill)
        stuck.start()
        try:
            given = {"library": self.library, "port": port, "commands": commands}
            process.stdin.write(json.dumps(given).encode() + b"\n")
            process.stdin.flush()
            line = process.stdout.readline()
        finally:
            stuck.cancel()
        if not line:
            raise TimeoutError("client.js is stuck or has ended")
        return json.loads(line)


def benchmark(port, commands, seed):
    """redis-benchmark says little of replies: only errors."""
    count = min(len(commands), 500)
    size = min(20_000, BYTES_MAX // count // 4)
    args = ["-c", str(1 + seed % 3), "-P", str(count), "-n", str(2 * count), "-d", str(size)]
    done = subprocess.run(
        ["redis-benchmark", "-p", str(port), "-t", "set,get", "-q", *args],
        capture_output=True, timeout=STUCK_SECONDS, check=False,
    )
    said = (done.stdout + done.stderr).decode()
    return [done.returncode, "rror" in said, said.count("requests per second")]


WAYS = {
    "redis-py": pipeline_of_redis_py,
    "late reader": late_reader,
    "ioredis": Node("ioredis"),
    "node-redis": Node("node-redis"),
    "redis-benchmark": benchmark,
}


def run(seed, server, ports):
    pipeline = Pipeline(seed)
    send, port = WAYS[pipeline.way], ports[seed % len(ports)]
    what = (
        f"seed {seed}: {pipeline.way}, {len(pipeline.commands)} commands, at most {pipeline.written} bytes "
        f"written and {pipeline.read} read"
    )
    try:
        wanted, begun = send(server, pipeline.commands, seed), time.monotonic()
        found, took = send(port, pipeline.commands, seed), time.monotonic() - begun
        for port in (server, port):
            with redis.Redis(port=port, socket_timeout=STUCK_SECONDS) as client:
                client.delete(*pipeline.keys)
    except Exception as error:  # Whatever a library makes of a server that is stuck.
        return f"{what}: {type(error).__name__}: {error}", 0
    if len(wanted) != len(found):
        return f"{what}: {len(found)} replies instead of {len(wanted)}", took
    for place, (one, other) in enumerate(zip(wanted, found)):
        if one != other:
            command = str(pipeline.commands[place])[:200]
            return f"{what}: command {place} {command}: {str(other)[:300]} instead of {str(one)[:300]}", took
    return None, took


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**9))
    parser.add_argument("--count", type=int, default=300)
    parser.add_argument("--threads", type=int, default=3)
    parser.add_argument("--redis", type=int, required=True, help="port of redis-server")
    parser.add_argument("--node", nargs="+", default=["node", os.path.join(os.path.dirname(__file__), "client.js")])
    parser.add_argument("--ports", type=int, nargs="+", required=True, help="ports of Kontiki's nodes")
    options = parser.parse_args()
    print(f"seed {options.seed}, {options.count} pipelines", flush=True)
    Node.command = options.node
    seeds = range(options.seed, options.seed + options.count)
    failed, longest = 0, 0
    with concurrent.futures.ThreadPoolExecutor(options.threads) as threads:
        for failure, took in threads.map(lambda seed: run(seed, options.redis, options.ports), seeds):
            longest = max(longest, took)
            if failure:
                failed += 1
                print(failure, flush=True)
    print(f"{failed} of {options.count} pipelines failed; the longest took {longest:.1f} s")
    sys.exit(failed > 0)


main()
