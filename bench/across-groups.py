#!/usr/bin/env python3
"""The cost of spanning groups: the same work within one group and across two, by turns.

Kontiki has three nodes and three groups. The tags {a} and {b} hash to different groups.

Needs: cargo build --release; redis-benchmark, redis-cli, node and npm in PATH.
"""

import argparse
import importlib.util
import os
import shutil
import signal
import statistics
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).resolve().parent.parent
sys.dont_write_bytecode = True

INCREMENT_BOTH = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
PUSH_MANY = "for n = 1, ARGV[1] do redis.call('rpush', KEYS[1], n) end"
# The number of requests of one client, and so the least that a list must hold.
TURNS = 300


def load(name: str, path: Path) -> ModuleType:
    sys.path.insert(0, str(path.parent))
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


base = load("side_by_side", ROOT / "bench/side-by-side.py")
apps = load("run", ROOT / "tests/clients/apps/run.py")


def output(*command: str, env: dict[str, str] | None = None) -> str:
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=600)
    if done.returncode != 0:
        raise SystemExit(f"error: {command[0]}: {done.stdout} {done.stderr}")
    return done.stdout


class Workloads:
    """Each method returns a rate per second."""

    def __init__(self, port: str, home: Path) -> None:
        self.port = port
        self.home = home

    def benchmark(self, clients: int, *command: str) -> float:
        requests = TURNS if clients == 1 else 15_000
        table = output("redis-benchmark", "-p", self.port, "-c", str(clients), "-n", str(requests),
                       "-r", "100000", "--csv", *command)
        return float(table.splitlines()[-1].split('","')[1])

    def mset(self, clients: int, tag: str) -> float:
        return self.benchmark(clients, "MSET", "{a}x__rand_int__", "v", f"{tag}y__rand_int__", "v")

    def hot_key(self, tag: str) -> float:
        return self.benchmark(50, "EVAL", INCREMENT_BOTH, "2", "{a}hot", f"{tag}n__rand_int__")

    def lmove(self, length: int) -> float:
        key = f"{{a}}list{length}"
        cli = ("redis-cli", "-e", "-p", self.port)
        while (missing := length - int(output(*cli, "LLEN", key))) > 0:
            output(*cli, "EVAL", PUSH_MANY, "1", key, str(min(missing, 10_000)))
        return self.benchmark(1, "LMOVE", key, "{b}moved", "LEFT", "LEFT")

    def bullmq(self, tag: str) -> float:
        environment = {**os.environ, "NODE_PATH": str(self.home / "node/node_modules")}
        program, url = str(ROOT / "bench/queues/bullmq.js"), f"redis://127.0.0.1:{self.port}"
        return float(output("node", program, url, "1500", tag, env=environment).split()[-1])


def comparisons(work: Workloads) -> dict[str, tuple[Callable[[], float], Callable[[], float]]]:
    return {
        "`MSET` of two keys, 64 clients: two groups and one":
            (lambda: work.mset(64, "{b}"), lambda: work.mset(64, "{a}")),
        "the same with one client": (lambda: work.mset(1, "{b}"), lambda: work.mset(1, "{a}")),
        "a script that increments a hot key and another, 50 clients: two groups and one":
            (lambda: work.hot_key("{b}"), lambda: work.hot_key("{a}")),
        "BullMQ jobs: without and with a hash tag":
            (lambda: work.bullmq(""), lambda: work.bullmq("{a}")),
        f"`LMOVE` across groups, one client: from a million elements and from {TURNS}":
            (lambda: work.lmove(1_000_000), lambda: work.lmove(TURNS)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--kontiki", default=str(ROOT / "target/release/kontiki"),
                        help="the binary (default: target/release/kontiki)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--home", type=Path, default=ROOT / "target/tmp/client-apps",
                        help="where the libraries are")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/across-groups",
                        help="for the store's data: on the disk to be measured; emptied")
    arguments = parser.parse_args()
    # Turn SIGTERM into an exception, so that cleanup stops the store.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    shutil.rmtree(arguments.dir, ignore_errors=True)
    apps.install(arguments.home.resolve(), apps.programs())
    store = base.Kontiki("kontiki", arguments.dir, arguments.kontiki, ["--groups", "3"])
    try:
        store.start()
        work = Workloads(store.addresses("leader")[0].rsplit(":", 1)[1], arguments.home.resolve())
        print("| per second | first | second | ratio |\n|---|---:|---:|---:|")
        for title, (one, other) in comparisons(work).items():
            rounds = [(one(), other()) for _ in range(arguments.rounds)]
            first, second = (statistics.median(rates) for rates in zip(*rounds, strict=True))
            print(f"| {title} | {first:,.0f} | {second:,.0f} | {first / second:.2f} |", flush=True)
    finally:
        store.stop()
        shutil.rmtree(arguments.dir, ignore_errors=True)


if __name__ == "__main__":
    main()
