#!/usr/bin/env python3
"""Kontiki in three shapes as a ratio to one Redis that syncs every write, in interleaved rounds.

The load comes from redis-benchmark. The baseline of each workload is the faster of Redis and, if
given, Valkey. Redis Cluster runs the same workloads. etcd runs the plain reads and writes, driven
by `kontiki bench kv`, which also measures every system's tail latency at a fixed offered load.

Needs: cargo build --release; redis-server, redis-cli, redis-benchmark and etcd in PATH.
"""

import argparse
import datetime
import importlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

ROOT = Path(__file__).resolve().parent.parent
# Import the sibling script without writing bytecode into the tree.
sys.dont_write_bytecode = True
sharded: Any = importlib.import_module("sharded-side-by-side")
base: Any = sharded.base

SET = ["SET", "k:__rand_int__", "x" * 128]
GET = ["GET", "k:__rand_int__"]
LIMITER = ("local n = redis.call('incr', KEYS[1]) "
           "if n == 1 then redis.call('expire', KEYS[1], 60) end return n")


class Workload(NamedTuple):
    name: str
    clients: int
    depth: int
    requests: int
    command: list[str]


WORKLOADS = [
    Workload("`SET`", 64, 1, 40_000, SET),
    Workload("`SET`, pipelines of 16", 64, 16, 160_000, SET),
    Workload("`GET`", 64, 1, 80_000, GET),
    Workload("`GET`, pipelines of 16", 64, 16, 400_000, GET),
    Workload("`ZADD` on one large key", 64, 1, 25_000,
             ["ZADD", "z", "__rand_int__", "m__rand_int__"]),
    Workload("a rate limiter's script", 64, 1, 20_000, ["EVAL", LIMITER, "1", "r:__rand_int__"]),
    Workload("`SET`, one client", 1, 1, 1_500, SET),
    Workload("`GET`, one client", 1, 1, 6_000, GET),
]


class Server(NamedTuple):
    """A running system, with its name in `kontiki bench kv` and the address that clients use."""

    name: str
    target: str
    address: str


def start_redis(systems: list[Any], name: str, program: str, directory: Path) -> Server:
    system, port = base.System(name, directory), base.free_ports()
    systems.append(system)
    system.spawn([program, "--port", str(port), "--bind", "127.0.0.1", "--save", "",
                  "--appendonly", "yes", "--appendfsync", "always", "--dir", str(system.directory)])
    base.wait_until(name, lambda: base.accepts(port))
    return Server(name, "redis", f"127.0.0.1:{port}")


def start_servers(systems: list[Any], arguments: argparse.Namespace, directory: Path) -> list[Server]:
    """Starts all systems, and appends each to `systems` for the caller to stop."""
    def started(system: Any) -> Any:
        systems.append(system)
        system.start()
        return system

    servers = [start_redis(systems, "redis", "redis-server", directory)]
    if arguments.valkey:
        servers.append(start_redis(systems, "valkey", arguments.valkey, directory))
    for name, nodes, groups in [("1-node", 1, 1), ("1-group", 3, 1), ("3-groups", 3, 3)]:
        system = started(base.Kontiki(name, directory, arguments.kontiki,
                                      ["--groups", str(groups)], nodes))
        servers.append(Server(name, "kontiki", system.addresses("leader")[0]))
    cluster = started(sharded.RedisCluster("redis-cluster", directory))
    servers.append(Server("redis-cluster", "redis-cluster", cluster.addresses()[0]))
    etcd = started(base.Etcd("etcd", directory))
    return [*servers, Server("etcd", "etcd", etcd.addresses("leader")[0])]


def bench_kv(kontiki: str, server: Server, reads: bool, *options: str) -> Any:
    """Runs `kontiki bench kv`, and returns its report on the reads or the writes."""
    done = subprocess.run(
        [kontiki, "bench", "kv", "--json", "--target", server.target, "--addr", server.address,
         "--read-share", str(int(reads)), "--keys", "2000", "--warm-up", "0.3", *options],
        stdout=subprocess.PIPE, check=True, timeout=300)
    report = json.loads(done.stdout)
    if report["errors"]:
        raise SystemExit(f"error: {server.name}: {report['first_error']}")
    return report["reads" if reads else "writes"]


def throughput(kontiki: str, server: Server, workload: Workload) -> float | None:
    """Returns requests per second, or None if the system cannot run the workload."""
    clients, depth = str(workload.clients), str(workload.depth)
    if server.target == "etcd":
        if workload.command not in (SET, GET):
            return None
        connections = str(max(1, workload.clients // 8))
        report = bench_kv(kontiki, server, workload.command == GET, "--clients", clients,
                          "--pipeline", depth, "--connections", connections, "--seconds", "2")
        return float(report["ops_per_second"])
    command, mode = workload.command, []
    if server.target == "redis-cluster":
        # redis-benchmark gives each client one master, and replaces the tag with one of its slots.
        key = 3 if command[0] == "EVAL" else 1
        command, mode = [*command[:key], "{tag}" + command[key], *command[key + 1:]], ["--cluster"]
    done = subprocess.run(
        ["redis-benchmark", "-p", server.address.rpartition(":")[2], "-c", clients, "-P", depth,
         "-n", str(workload.requests), "-r", "50000", "--csv", *mode, *command],
        stdout=subprocess.PIPE, text=True, check=True, timeout=300)
    return float(done.stdout.splitlines()[-1].split('","')[-7])


def interleave(
    servers: list[Server], rounds: int, measure: Callable[[Server], Any]
) -> dict[str, list[Any]]:
    """Measures each server once per round, starting with a different one each time."""
    results: dict[str, list[Any]] = {}
    for turn in range(rounds):
        first = turn % len(servers)
        for server in servers[first:] + servers[:first]:
            os.sync()
            if (result := measure(server)) is not None:
                results.setdefault(server.name, []).append(result)
    return results


def measure_throughput(arguments: argparse.Namespace, servers: list[Server], load: Workload) -> Any:
    runs = interleave(servers, arguments.rounds, lambda it: throughput(arguments.kontiki, it, load))
    rates = {name: statistics.median(found) for name, found in runs.items()}
    baseline = max(rates["redis"], rates.get("valkey", 0.0))
    ratios = {name: round(rate / baseline, 3) for name, rate in rates.items()}
    print(load.name, round(baseline), ratios, file=sys.stderr)
    return {"name": load.name, "baseline": round(baseline), "ratios": ratios}


def measure_latency(arguments: argparse.Namespace, servers: list[Server], reads: bool) -> Any:
    options = ["--rate", str(arguments.rate), "--seconds", str(arguments.seconds)]
    runs = interleave(servers, arguments.rounds,
                      lambda server: bench_kv(arguments.kontiki, server, reads, *options))
    return {
        name: {figure: statistics.median(report[figure] for report in reports)
               for figure in ("p50_us", "p99_us", "p999_us")}
        for name, reports in runs.items()
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kontiki", default=str(ROOT / "target/release/kontiki"))
    parser.add_argument("--valkey", help="path of a valkey-server to measure too")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rate", type=int, default=1000, help="offered operations per second")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a latency run")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="on the disk to measure")
    parser.add_argument("--out", type=Path, default=ROOT / "bench/results/ratio-to-redis.json")
    arguments = parser.parse_args()
    # Turn SIGTERM into an exception, so that cleanup stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    document = {
        "commit": base.commit(),
        "date": datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="seconds"),
        "setting": {name: vars(arguments)[name] for name in ("rounds", "rate", "seconds")},
    }
    with tempfile.TemporaryDirectory(dir=arguments.dir) as directory:
        document["machine"] = base.machine(Path(directory))
        systems: list[Any] = []
        try:
            servers = start_servers(systems, arguments, Path(directory))
            document["versions"] = {system.name: system.version() for system in systems[-2:]}
            document["latency"] = {
                kind: measure_latency(arguments, servers, kind == "reads")
                for kind in ("writes", "reads")
            }
            document["workloads"] = [
                measure_throughput(arguments, servers, workload) for workload in WORKLOADS
            ]
        finally:
            for system in systems:
                system.stop()
    arguments.out.write_text(json.dumps(document, indent=2) + "\n")


if __name__ == "__main__":
    main()
