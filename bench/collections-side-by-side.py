#!/usr/bin/env python3
"""Collections: beside Redis, and with a million elements beside ten.

Throughput: three Kontiki nodes with one group versus one Redis (`appendfsync always`), on loopback.
`redis-benchmark` runs each command against both in interleaved rounds.

Size scaling: on three Kontiki nodes with two groups, one client alternates single-element commands
between large and small collections. Each large collection's slot then migrates to the other group
while a client writes to it. Finally, all are deleted.

Needs: cargo build --release; redis-server and redis-benchmark in PATH.
"""

import argparse
import random
import statistics
import threading
import time

import runner
from runner import Json, Run
from runner.client import Client, Command
from runner.load import redis_benchmark
from runner.systems import Kontiki, Redis, System

# A rate limiter that caps the calls per minute.
LIMITER = """local calls = redis.call('INCR', KEYS[1])
if calls == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end
return calls <= tonumber(ARGV[1]) and 1 or 0"""

# redis-benchmark workloads: a built-in test or a custom command.
RATES = {
    "LPUSH": ["-t", "lpush"],
    "RPOP": ["-t", "rpop"],
    "SADD": ["-t", "sadd"],
    "HSET": ["-t", "hset"],
    "ZADD": ["-t", "zadd"],
    "ZPOPMIN": ["-t", "zpopmin"],
    "XADD": ["XADD", "stream", "MAXLEN", "~", "10000", "*", "field", "__rand_int__"],
    "LRANGE of 100": ["-t", "lrange_100"],
    "a rate limiter's script": ["EVAL", LIMITER, "1", "limit", "100"],
}

TYPES = ["hash", "sorted set", "set", "list", "stream"]
SMALL = 10


def rates(run: Run, systems: list[System]) -> Json:
    def measure(name: str, system: System) -> float:
        return redis_benchmark(system.leader(), 64, run.arguments.requests, *RATES[name])

    return {
        name: {system.name: round(statistics.median(runs[system])) for system in systems}
        for name, runs in runner.interleave(run.rounds, [*RATES], systems, measure).items()
    }


def elements(kind: str, key: str, numbers: range) -> list[Command]:
    """Builds the commands that add the numbered elements."""
    if kind == "stream":
        return [("XADD", key, f"{number + 1}-0", "field", f"value {number}") for number in numbers]
    name, *words = {
        "hash": ["HSET", "field {}", "value {}"],
        "sorted set": ["ZADD", "{}", "member {}"],
        "set": ["SADD", "member {}"],
        "list": ["RPUSH", "element {}"],
    }[kind]
    return [(name, key, *(word.format(number) for number in numbers for word in words))]


def fill(client: Client, kind: str, key: str, count: int) -> None:
    for first in range(0, count, 1000):
        client.pipeline(elements(kind, key, range(first, min(count, first + 1000))))


def single(kind: str, key: str, count: int, turn: object) -> list[Command]:
    """Builds commands on single elements or short ranges in the middle."""
    some, middle = random.randrange(count), count // 2
    commands: dict[str, list[Command]] = {
        "hash": [
            ("HGET", key, f"field {some}"),
            ("HSET", key, f"field {some}", "other"),
            ("HINCRBY", key, "counter", 1),
        ],
        "sorted set": [
            ("ZRANK", key, f"member {some}"),
            ("ZRANGE", key, middle, middle + 2),
            ("ZADD", key, some, f"member {some}"),
            ("ZINCRBY", key, 1, f"member {some}"),
        ],
        "set": [
            ("SISMEMBER", key, f"member {some}"),
            ("SADD", key, f"new {turn}"),
            ("SREM", key, f"new {turn}"),
        ],
        "list": [
            ("LINDEX", key, middle),
            ("LRANGE", key, middle, middle + 2),
            ("LPUSH", key, "new"),
            ("RPOP", key),
            ("LSET", key, middle, "other"),
        ],
        "stream": [
            ("XADD", key, "*", "field", "new"),
            ("XRANGE", key, f"{middle}-0", f"{middle + 2}-0"),
        ],
    }
    return commands[kind]


def large(kind: str) -> str:
    """Returns the key of a large collection. Each has its own slot."""
    return f"{{{kind}}}large"


def timed(client: Client, command: Command) -> float:
    began = time.perf_counter()
    client.call(*command)
    return time.perf_counter() - began


def times(client: Client, arguments: argparse.Namespace) -> Json:
    """Measures each command's latency in milliseconds on large and small collections."""
    found: Json = {}
    for kind in TYPES:
        keys = {arguments.elements: large(kind), SMALL: f"{{{kind}}}small"}
        for count, key in keys.items():
            fill(client, kind, key, count)
        for turn in range(arguments.turns):
            for count, key in keys.items():
                for command in single(kind, key, count, turn):
                    size = "small" if count == SMALL else "large"
                    row = found.setdefault(str(command[0]), {"of": kind, "large": [], "small": []})
                    row[size].append(timed(client, command) * 1e3)
    return {
        name: row | {size: round(statistics.median(row[size]), 3) for size in ("large", "small")}
        for name, row in found.items()
    }


def write(port: int, kind: str, stopped: threading.Event, waits: dict[str, float]) -> None:
    """Writes to a large collection until stopped, and records the maximum latency."""
    client, turn = Client(port), 0
    while not stopped.is_set():
        command = single(kind, large(kind), 1000, f"{kind} {turn}")[-1]
        waits[kind], turn = max(waits.get(kind, 0.0), timed(client, command)), turn + 1


def move(kontiki: Kontiki, client: Client, kind: str, waits: dict[str, float]) -> float:
    """Migrates a large collection's slot under load. Returns the duration in seconds."""
    slot = int(client.call("CLUSTER", "KEYSLOT", large(kind)))
    # Each of the two groups initially owns half of the 16,384 slots.
    to = 2 if slot < 8192 else 1
    stopped = threading.Event()
    load = threading.Thread(target=write, args=(kontiki.leader(), kind, stopped, waits))
    load.start()
    began = time.monotonic()
    try:
        flags = runner.options(addr=kontiki.admin, slots=f"{slot}-{slot}", to=to)
        runner.output(kontiki.binary, "cluster", "move", *flags)
        return round(time.monotonic() - began, 1)
    finally:
        stopped.set()
        load.join()


def sizes(run: Run) -> Json:
    kontiki = Kontiki(run, "kontiki-large", "--groups", "2")
    client = Client(kontiki.leader())
    waits: dict[str, float] = {}
    return {
        "commands": times(client, run.arguments),
        "move_seconds": {kind: move(kontiki, client, kind, waits) for kind in TYPES},
        "longest_wait_ms": {kind: round(wait * 1e3, 1) for kind, wait in waits.items()},
        "delete_ms": {kind: round(timed(client, ("DEL", large(kind))) * 1e3, 2) for kind in TYPES},
    }


def comparisons(rates: Json, sizes: Json) -> Json:
    """Returns the worst result of each kind."""
    rate = min(row["kontiki"] / row["redis"] for row in rates.values())
    slowdown = max(row["large"] / row["small"] for row in sizes["commands"].values())
    return {
        "least_rate_beside_redis": round(rate, 2),
        "time_beside_small_ones": round(slowdown, 2),
        "delete_ms": max(sizes["delete_ms"].values()),
        "wait_ms": max(sizes["longest_wait_ms"].values()),
    }


def main() -> None:
    parser = runner.parser(__doc__, "collections-side-by-side")
    parser.add_argument("--requests", type=int, default=100_000, help="per throughput measurement")
    parser.add_argument("--elements", type=int, default=1_000_000, help="per large collection")
    parser.add_argument("--turns", type=int, default=300, help="calls per single-element command")
    with runner.start(parser, "redis-benchmark") as run:
        redis = Redis(run)
        medians = rates(run, [Kontiki(run, "kontiki"), redis])
        # Stop both, so that the next cluster has the machine to itself.
        run.close()
        names = ("rounds", "requests", "elements", "turns")
        setting = {name: vars(run.arguments)[name] for name in names}
        results = {"rates": medians, "sizes": sizes(run)}
        worst = comparisons(**results)
        run.publish(
            versions={"redis": redis.version}, setting=setting, **results, comparisons=worst
        )
    print(run.arguments.out.read_text(), end="")


if __name__ == "__main__":
    main()
