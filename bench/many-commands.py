#!/usr/bin/env python3
"""Many kinds of command, as a ratio to one Redis that syncs every write, to find the worst gap.

Each workload runs redis-benchmark against Redis, one node and three nodes, in turns. Later
workloads read what earlier ones have written, and the stores keep their data from round to round.

Needs: cargo build --release; redis-server and redis-benchmark in PATH.
"""

import re
import statistics
import sys
import time
from typing import NamedTuple

import runner
from runner import Json, output
from runner.load import redis_benchmark
from runner.ratio import LIMITER
from runner.systems import Kontiki, Redis, System

# In a command, `#` is a random number, and `V` a value of 128 B.
PLACEHOLDERS = {"#": "__rand_int__", " V": " " + "x" * 128}


class Workload(NamedTuple):
    name: str
    command: str
    requests: int
    clients: int = 32
    depth: int = 8
    keys: int = 100_000
    # A script, which `command` has the keys and arguments of.
    script: str | None = None
    # A script that first stores the data.
    setup: str | None = None
    flags: tuple[str, ...] = ()

    def words(self) -> list[str]:
        command = self.command
        for placeholder, text in PLACEHOLDERS.items():
            command = re.sub(rf"{placeholder}(?![A-Z])", text, command)
        return [*(["EVAL", self.script] if self.script else []), *command.split()]


def repeat(count: int, arguments: str) -> str:
    return f"for i = 1, {count} do redis.call({arguments}) end"


TWENTY_CALLS = (
    "for i = 1, 10 do redis.call('hincrby', KEYS[1], i, 1) redis.call('hget', KEYS[1], i) end"
)
REWRITE_JSON = "redis.call('set', KEYS[1], cjson.encode(cjson.decode(ARGV[1])))"
HASH = repeat(50, "'hset', 'hash', 'field' .. i, i")
PLACES = repeat(10_000, "'geoadd', 'places', 9 + i % 100 / 50, 49 + i / 5000, i")

WORKLOADS = [
    Workload("a bulk load by one client", "SET bulk# V", 200_000, 1, 1000, 10**8),
    Workload("`SET`, one client with pipelines of 16", "SET key# V", 16_000, 1, 16),
    Workload("`SET EX`", "SET expiring# V EX 600", 100_000),
    Workload("`SET` of 4 KB", f"SET medium# {'x' * 4096}", 20_000, keys=10_000),
    Workload("`GET` of 4 KB", "GET medium#", 100_000, keys=10_000),
    Workload("`SET` of 100 KB", f"SET large# {'x' * 100_000}", 1_500, 8, 1, 500),
    Workload("`GET` of 100 KB", "GET large#", 10_000, 8, 1, 500),
    Workload("`INCR` of one key", "INCR counter", 200_000),
    Workload("`MGET` of 20 keys", "MGET" + " expiring#" * 20, 20_000, depth=1),
    Workload("`MSET` of 10 keys", "MSET" + " many# V" * 10, 6_000, depth=1),
    Workload("`DEL` of 10 keys", "DEL" + " many#" * 10, 6_000, depth=1),
    Workload("`HSET` on 20,000 hashes", "HSET hash# field# v", 100_000, keys=20_000),
    Workload("`HGETALL` of 50 fields", "HGETALL hash", 40_000, setup=HASH),
    Workload("`HGETALL` of 50 fields, in RESP3", "HGETALL hash", 40_000, setup=HASH, flags=("-3",)),
    Workload("`LPUSH`", "LPUSH list V", 100_000),
    Workload("`LRANGE` of 100 elements", "LRANGE list 0 99", 20_000),
    Workload("`RPOP`", "RPOP list", 90_000),
    Workload("`SADD` on one large key", "SADD set #", 100_000, keys=10**6),
    Workload("`SISMEMBER`", "SISMEMBER set #", 200_000, keys=10**6),
    Workload("`SPOP`", "SPOP set", 60_000),
    Workload("`ZADD` on 2,000 small keys", "ZADD small# # member", 60_000, keys=2_000),
    Workload("`ZINCRBY` on one large key", "ZINCRBY board 1 #", 100_000),
    Workload("`ZREVRANK`", "ZREVRANK board #", 100_000),
    Workload("`ZREVRANGE` of 50 members", "ZREVRANGE board 0 49 WITHSCORES", 20_000),
    Workload("`XADD` with `MAXLEN`", "XADD stream MAXLEN ~ 50000 * field V", 100_000),
    Workload("`XREVRANGE` of 20 entries", "XREVRANGE stream + - COUNT 20", 20_000),
    Workload("`PFADD`", "PFADD visitors #", 100_000, keys=10**7),
    Workload("`PFCOUNT`", "PFCOUNT visitors", 100_000),
    Workload(
        "`GEOSEARCH`", "GEOSEARCH places FROMLONLAT 10 50 BYRADIUS 5 km", 10_000, setup=PLACES
    ),
    Workload("`SCAN` of 100 keys", "SCAN 0 COUNT 100", 5_000, depth=1),
    Workload("`PUBLISH`", "PUBLISH channel V", 300_000),
    Workload("a rate limiter's script", "1 rate#", 30_000, 64, 1, script=LIMITER),
    Workload("a script of 20 calls", "1 tally#", 10_000, 32, 1, 1_000, script=TWENTY_CALLS),
    Workload(
        "a script with `cjson`",
        '1 json# {"a":[1,2,3],"b":"text"}',
        20_000,
        depth=1,
        script=REWRITE_JSON,
    ),
    Workload("a connection for one `GET`", "GET expiring#", 4_000, 8, 1, flags=("-k", "0")),
]


def measure(workload: Workload, port: int) -> float:
    """Returns requests per second."""
    if workload.setup:
        output("redis-cli", "-p", port, "EVAL", workload.setup, 0)
    words = ("-P", workload.depth, *workload.flags, *workload.words())
    rate = redis_benchmark(port, workload.clients, workload.requests, *words, keys=workload.keys)
    # Followers apply a little later, which must not count against the next system.
    time.sleep(0.1)
    return rate


def summarize(workload: Workload, rates: dict[System, list[float]], redis: System) -> Json:
    """Returns the median of each round's ratio, since the machine's speed drifts between rounds."""
    ratios = {
        system.name: statistics.median(a / b for a, b in zip(own, rates[redis], strict=True))
        for system, own in rates.items()
        if system is not redis
    }
    ratios = {name: round(ratio, 3) for name, ratio in ratios.items()}
    baseline = round(statistics.median(rates[redis]))
    print(workload.name, baseline, ratios, file=sys.stderr)
    return {"name": workload.name, "baseline": baseline, "ratios": ratios}


def main() -> None:
    parser = runner.parser(__doc__, "many-commands")
    parser.add_argument("--redis", default="redis-server", help="the baseline's server")
    parser.add_argument("--only", default="", help="a regular expression for the workloads' names")
    with runner.start(parser, "redis-benchmark", "redis-cli") as run:
        redis = Redis(run, program=run.arguments.redis)
        stores = [Kontiki(run, "1-node", nodes=1), Kontiki(run, "1-group")]
        workloads = [it for it in WORKLOADS if re.search(run.arguments.only, it.name)]
        rates = runner.interleave(
            run.rounds, workloads, [redis, *stores], lambda it, system: measure(it, system.leader())
        )
        rows = [summarize(workload, rates[workload], redis) for workload in workloads]
        means = {
            it.name: round(statistics.geometric_mean(row["ratios"][it.name] for row in rows), 3)
            for it in stores
        }
        print("geometric mean", means, file=sys.stderr)
        if not run.arguments.only:
            setting = {"rounds": run.rounds}
            run.publish(
                setting=setting, versions={"redis": redis.version}, means=means, workloads=rows
            )


if __name__ == "__main__":
    main()
