#!/usr/bin/env python3
"""The cost of single operations of typical applications, which have few connections and poll.

Prints log entries, peer frames and the servers' CPU time per operation, beside Redis with two
replicas. Frames and CPU time are summed over three nodes. The clients use the first group's leader.

Needs: cargo build --release; redis-server and redis-cli in PATH.
"""

import hashlib
import itertools
import re
import statistics
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

import runner
from runner.client import Client, Command
from runner.systems import Kontiki, ReplicatedRedis, System, address

VALUE = "x" * 200
POLL = "return redis.call('rpop', KEYS[1])"
UNLOCK = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end"


class Application:
    """The connections of a producer, a worker and a subscriber. Each method is one operation."""

    def __init__(self, system: System) -> None:
        self.client, self.worker, self.subscriber = (Client(system.leader()) for _ in range(3))
        self.keys = (f"key:{number}" for number in itertools.count())
        self.client.call("SET", "known", VALUE)
        self.client.call("SCRIPT", "LOAD", POLL)
        self.client.call("XGROUP", "CREATE", "events", "group", "$", "MKSTREAM")

    def write(self) -> None:
        self.client.call("SET", next(self.keys), VALUE)

    def read(self) -> None:
        self.client.call("GET", "known")

    def idle_script(self) -> None:
        self.client.call("EVALSHA", hashlib.sha1(POLL.encode()).hexdigest(), 1, "empty")

    def idle_writes(self) -> None:
        self.client.call("SET", "known", VALUE, "NX")
        self.client.call("RPOP", "empty")

    def lock(self) -> None:
        key = next(self.keys)
        self.client.call("SET", key, "me", "NX", "PX", 30_000)
        self.client.call("EVAL", UNLOCK, 1, key, "me")

    def create_if_absent(self) -> None:
        key = next(self.keys)
        for command in ("WATCH", key, "known"), ("GET", key), ("GET", "known"):
            self.client.call(*command)
        multi(self.client, ("SET", key, VALUE), ("HSET", "directory", key, 1), ("INCR", "files"))

    def task(self) -> None:
        key = next(self.keys)
        self.worker.send([("BRPOP", "queue", "queue:low", 5)])
        self.subscriber.call("SUBSCRIBE", key)
        self.client.call("LPUSH", "queue", VALUE)
        self.worker.reply()
        multi(self.worker, ("ZADD", "unacked:index", 1, key), ("HSET", "unacked", key, VALUE))
        multi(self.worker, ("SETEX", key, 3600, VALUE), ("PUBLISH", key, VALUE))
        multi(self.worker, ("ZREM", "unacked:index", key), ("HDEL", "unacked", key))
        self.subscriber.reply()
        self.subscriber.call("UNSUBSCRIBE", key)

    def stream(self) -> None:
        read = "XREADGROUP GROUP group consumer BLOCK 5000 STREAMS events >"
        self.worker.send([read.split()])
        entry = self.client.call("XADD", "events", "MAXLEN", "~", 1000, "*", "field", VALUE)
        self.worker.reply()
        self.worker.call("XACK", "events", "group", entry)


OPERATIONS: dict[str, Callable[[Application], None]] = {
    "`SET`": Application.write,
    "`GET`": Application.read,
    "a script that finds no work": Application.idle_script,
    "a failed `SET NX`, and `RPOP` of an empty list": Application.idle_writes,
    "lock and unlock": Application.lock,
    "`WATCH` of an absent key, two reads, `EXEC`": Application.create_if_absent,
    "a task for a blocked worker, with its result": Application.task,
    "a stream entry, delivered and acknowledged": Application.stream,
}


def multi(client: Client, *commands: Command) -> None:
    client.pipeline([("MULTI",), *commands, ("EXEC",)])


def counters(system: System, pids: list[int]) -> list[float]:
    """Returns the log entries, the peer frames and the CPU microseconds so far."""
    # Followers apply entries lazily, until they are read.
    for port in system.ports if system.metrics_ports else ():
        Client(port).call("DBSIZE")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    urls = (f"http://{address(port)}/metrics" for port in system.metrics_ports)
    pages = "".join(opener.open(url, timeout=10).read().decode() for url in urls)

    def total(name: str) -> int:
        return sum(map(int, re.findall(rf"^kontiki_{name}_total\S* (\d+)", pages, re.MULTILINE)))

    threads = (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    cpu_ns = sum(int(path.read_text().split()[0]) for path in threads)
    return [total("entries_applied") / 3, total("frames_sent"), cpu_ns / 1000]


def main() -> None:
    parser = runner.parser(__doc__)
    parser.add_argument("--operations", type=int, default=300, help="the repetitions per round")
    parser.add_argument("--old", help="another binary, to compare with")
    with runner.start(parser, "redis-server", "redis-cli") as run:
        redis, count = ReplicatedRedis(run), run.arguments.operations
        binaries = {"": run.kontiki} | ({"old-": run.arguments.old} if run.arguments.old else {})
        stores = [
            Kontiki(run, f"{prefix}{name}", "--groups", groups, binary=binary)
            for name, groups in (("one-group", "1"), ("three-groups", "3"))
            for prefix, binary in binaries.items()
        ]
        # Let the leaders spread first.
        time.sleep(4)
        systems: list[System] = [redis, *stores]
        applications = {system: (Application(system), system.pids()) for system in systems}

        def measure(operation: str, system: System) -> list[float]:
            application, pids = applications[system]
            before = counters(system, pids)
            for _ in range(count):
                OPERATIONS[operation](application)
            after = counters(system, pids)
            return [(end - start) / count for start, end in zip(before, after, strict=True)]

        names = " | ".join(store.name.replace("-", " ") for store in stores)
        print(f"| entries, frames, CPU time as a multiple | Redis, µs | {names} |")
        print("|---" + "|---:" * len(systems) + "|")
        results = runner.interleave(run.rounds, list(OPERATIONS), systems, measure)
        for operation, rounds in results.items():
            (*_, redis_us), *medians = (
                map(statistics.median, zip(*rounds[system], strict=True)) for system in systems
            )
            cells = (f"{it:.1f}, {frames:.0f}, {us / redis_us:.1f}" for it, frames, us in medians)
            print(f"| {operation} | {redis_us:,.0f} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
