#!/usr/bin/env python3
"""User-space instructions per command, counted by callgrind. Fails if one exceeds its limit.

The load comes from redis-benchmark: 64 clients, 50,000 existing keys of 128 B, and a sorted set of
as many members. Callgrind slows the node down, which would inflate whatever a clock triggers. So
the slow log, retries and consistency checks are off, and heartbeats are rare. What an idle node
executes in the same time is subtracted, or a slow disk would raise the counts. So are write-back,
flushes, compaction and the sampling of slot sizes, which timers start during whichever workload
follows the writes. Batches are larger than at full speed. Flushes and compaction are counted
separately, in a fixed sequence on one thread. The limits are for x86-64.

With --aged, the store first gets renewed and cancelled deadlines, further databases and deleted
data. The limits are then a quarter higher.

Needs: cargo build --release; valgrind, cc, nm and redis-benchmark in PATH.
"""

import re
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import runner
from runner import ROOT, Run, output
from runner.client import Client
from runner.load import redis_benchmark
from runner.ratio import GET, KEYS, SET, ZADD, Workload
from runner.systems import Kontiki, cpu_seconds

# Its keys outlive the run, so that no expiry is counted.
LIMITER = (
    "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],6000) end return n"
)
SCRIPT = ("EVAL", LIMITER, "1", "r:__rand_int__")

PIPELINED_SET = Workload("pipelined `SET`", 64, 16, 20_480, SET)
PIPELINED_GET = Workload("pipelined `GET`", 64, 16, 20_480, GET)
ON_A_FOLLOWER = PIPELINED_SET._replace(name="pipelined `SET`, on a follower")

# The limits by the number of nodes.
LIMITS = {
    1: {
        PIPELINED_SET: 9_000,
        PIPELINED_GET: 4_900,
        Workload("`ZADD` on one large key", 64, 1, 6_400, ZADD): 35_000,
        Workload("a rate limiter's script", 64, 1, 3_200, SCRIPT): 80_000,
    },
    3: {
        ON_A_FOLLOWER: 5_300,
        Workload("one client's `SET`, on the leader", 1, 1, 400, SET): 80_000,
        Workload("one client's `GET`, on the leader", 1, 1, 400, GET): 48_000,
    },
}

# The limits per flushed row, by the engine's entry point.
STORAGE_LIMITS = {
    ("a flush, per row", "persist"): 8_300,
    ("compaction, per flushed row", "compact"): 4_600,
}

# The workloads on the cluster port, each with its counterpart on the plain port.
ON_THE_CLUSTER_PORT = {
    plain._replace(name=f"{plain.name}, on the cluster port"): plain
    for plain in (PIPELINED_SET, PIPELINED_GET)
}
CLUSTER_PORT_RATIO_MAX = 1.15

# Commands by database. Those with a `#` run for each of AGED_KEYS numbers.
AGED_KEYS = 20_000
AGEING = [
    (0, "SET session:# v EX 5000"),
    (0, "EXPIRE session:# 86400"),
    (0, "SET lock:# v EX 6000"),
    (0, "DEL lock:#"),
    (1, "XADD events * n #"),
    (1, "XTRIM events MAXLEN 1000"),
    (1, "RPUSH queue #"),
    (1, "LPOP queue 19999"),
    (2, "SET page:# v"),
    (2, "FLUSHDB"),
    (2, "SET {range}# v"),
    (2, "DEL {range}#"),
    (0, "SET short-lived v PX 1"),
    (0, "KEYS none"),
]

CONFIG = """\
memory = "4GiB"
election-timeout = "4500ms"
heartbeat = "1500ms"
write-deadline = "60s"
request-timeout = "25s"
retry-after = "20s"
check-interval = "1h"
"""

# Keeps glibc from using `rep movsb` and `rep stosb`, of which callgrind counts every byte.
TUNABLES = ":".join(f"glibc.cpu.x86_rep_{name}_threshold={10**9}" for name in ("movsb", "stosb"))

# The allocator's page management is not counted. For the same allocations it takes from 100 to 700
# instructions per `SET`, depending on how the threads happen to have filled the heap.
UNCOUNTED = ("_mi_malloc_generic", "mi_free_try_collect_mt")

CALLGRIND = ["valgrind", "-q", "--tool=callgrind", "--compress-strings=no"]
CALLGRIND += [*(f"--toggle-collect={name}" for name in UNCOUNTED), "--collect-atstart=yes"]

# The entry points of background work, as patterns for the ends of their names.
WRITE_BACK = r"Machine<.*LsmStore>>::commit_at"
STORAGE_THREADS = r"engine::Persist>::(?:persist|check_space|compact)"
HOUSEKEEPING = r"stage_request::StageRequest>::execute::<[^{}\n]*>"


def check_symbols(run: Run) -> None:
    """Fails if a function to leave out has another name, since its work would then count."""
    symbols = output("nm", "--demangle", run.kontiki)
    for function in (*UNCOUNTED, WRITE_BACK, STORAGE_THREADS, HOUSEKEEPING):
        if not re.search(f"{function}$", symbols, re.MULTILINE):
            raise SystemExit(f"error: the binary has no function that matches `{function}`")


def calls_to(function: str, profile: str) -> tuple[int, int]:
    """Returns the number of calls to a function, and their inclusive instruction count."""
    edges = re.findall(rf"^cfn=.*{function}\ncalls=(\d+) .*\n\S+ (\d+)", profile, re.MULTILINE)
    return sum(int(calls) for calls, _ in edges), sum(int(cost) for _, cost in edges)


def foreground_instructions(profile: str, seconds: float) -> int:
    """Returns a callgrind profile's total, less the background work."""
    total = re.search(r"^totals: ([1-9]\d*)$", profile, re.MULTILINE)
    if not total:
        raise SystemExit("error: callgrind's profile has no instruction count")
    background = sum(calls_to(it, profile)[1] for it in (STORAGE_THREADS, HOUSEKEEPING))
    commits, write_back = calls_to(WRITE_BACK, profile)
    # The timer commits at most once a second. More commits mean that the commands force them.
    if commits <= seconds + 1:
        background += write_back
    return int(total[1]) - background


class Profiled(Kontiki):
    """One group under callgrind, with its data loaded."""

    def __init__(self, run: Run, name: str, nodes: int) -> None:
        config, clock = run.directory / "config.toml", run.directory.resolve() / "slow-clock.so"
        config.write_text(CONFIG)
        output("cc", "-O2", "-shared", "-fPIC", ROOT / "bench/slow-clock.c", "-o", clock)
        launcher = ["env", f"GLIBC_TUNABLES={TUNABLES}", f"LD_PRELOAD={clock}"]
        launcher += [*CALLGRIND, "--trace-children=yes"]
        launcher += ["--instr-atstart=no", f"--callgrind-out-file={run.directory / name}/out.%p"]
        super().__init__(run, name, "--config", str(config), nodes=nodes, launcher=launcher)
        self.port = self.leader()
        pids = self.pids()
        leader = pids.pop(self.ports.index(self.port))
        # The leader's speed determines the size of a follower's batches.
        self.instrumented = [leader, *pids[:1]]
        # The instructions per second that each node spends on its timers.
        self.idle_rates: dict[int, float] = {}
        if run.arguments.aged:
            self.age()
        self.fill()
        if run.arguments.aged:
            self.await_compaction()
        self.control("instrumentation", "on")

    def age(self) -> None:
        client = Client(self.port)
        for database, template in AGEING:
            client.call("SELECT", database)
            for first in range(0, AGED_KEYS if "#" in template else 1, 500):
                lines = {template.replace("#", str(n)): None for n in range(first, first + 500)}
                client.pipeline([line.split() for line in lines])

    def await_compaction(self) -> None:
        """Waits for the flush and the compaction that follow deletions by up to ten seconds."""
        for _ in range(20):
            before = cpu_seconds(self.instrumented[-1])
            time.sleep(12)
            if cpu_seconds(self.instrumented[-1]) - before < 0.5:
                return
        raise SystemExit("error: the node does not become idle")

    def fill(self) -> None:
        client = Client(self.port)
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 10**9)
        for first in range(0, KEYS, 500):
            client.pipeline([("SET", f"k:{n:012}", SET[2]) for n in range(first, first + 500)])
        for first in range(0, KEYS, 100):
            members = ((n * 7919 % KEYS, f"m{n:012}") for n in range(first, first + 100))
            client.call("ZADD", "z", *(word for member in members for word in member))

    def control(self, *words: str) -> None:
        """Sends a command to callgrind, once all nodes have applied their logs."""
        if len(self.ports) > 1:
            for port in self.ports:
                Client(port).call("DBSIZE")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda pid: output("vgdb", f"--pid={pid}", *words), self.instrumented))

    def count(self, workload: Workload) -> float:
        """Returns the instructions per command, after a warm-up."""
        _, clients, depth, requests, command = workload
        port = self.port
        if workload in ON_THE_CLUSTER_PORT:
            port = int(Client(port).call("CLUSTER", "SLOTS")[0][2][1])
        for load in (1, 64), (clients, 8 * clients):
            redis_benchmark(port, *load, "-P", depth, *command, keys=KEYS)
        pid = self.instrumented[-1 if workload == ON_A_FOLLOWER else 0]
        total, seconds = self.measure(
            pid, lambda: redis_benchmark(port, clients, requests, "-P", depth, *command, keys=KEYS)
        )
        if pid not in self.idle_rates:
            idle, idle_seconds = self.measure(pid, lambda: time.sleep(1))
            self.idle_rates[pid] = idle / idle_seconds
        return (total - self.idle_rates[pid] * seconds) / requests

    def measure(self, pid: int, action: Callable[[], object]) -> tuple[int, float]:
        """Returns a node's instructions and the elapsed seconds during an action."""
        self.control("zero")
        start = time.monotonic()
        action()
        self.control("dump")
        seconds = time.monotonic() - start
        if self.leader() != self.port:
            raise SystemExit("error: the leader changed during the measurement")
        [dump] = self.directory.glob(f"out.{pid}.*")
        total = foreground_instructions(dump.read_text(), seconds)
        for dump in self.directory.glob("out.*.*"):
            dump.unlink()
        return total, seconds


def storage_counts(run: Run) -> list[tuple[str, int, int]]:
    """Returns the name, the instructions per row and the limit of flushes and of compaction."""
    profile = run.directory / "storage.out"
    launcher = ["env", f"GLIBC_TUNABLES={TUNABLES}", *CALLGRIND, f"--callgrind-out-file={profile}"]
    rows = int(output(*launcher, run.kontiki, "bench", "storage", run.directory / "storage"))
    counts = []
    for (name, function), limit in STORAGE_LIMITS.items():
        calls, total = calls_to(f"engine::Persist>::{function}", profile.read_text())
        if not calls:
            raise SystemExit(f"error: callgrind's profile has no call of `{function}`")
        counts.append((name, total // rows, limit))
    return counts


def main() -> None:
    parser = runner.parser(__doc__)
    parser.set_defaults(rounds=1)
    parser.add_argument("--aged", action="store_true", help="count on an aged store")
    exceeded = []
    with runner.start(parser, "valgrind", "vgdb", "cc", "nm", "redis-benchmark") as run:
        check_symbols(run)
        print("| instructions per command | counted | limit |\n|---|---:|---:|")
        for nodes, limits in LIMITS.items():
            workloads = [*limits, *(ON_THE_CLUSTER_PORT if nodes == 1 else ())]
            rounds = []
            for turn in range(run.rounds):
                cluster = Profiled(run, f"{nodes}-nodes-{turn}", nodes)
                rounds.append({workload: cluster.count(workload) for workload in workloads})
                run.close()
            counts = {it: round(statistics.median(turn[it] for turn in rounds)) for it in workloads}
            for workload, count in counts.items():
                if plain := ON_THE_CLUSTER_PORT.get(workload):
                    limit = round(counts[plain] * CLUSTER_PORT_RATIO_MAX)
                else:
                    limit = limits[workload] * 5 // 4 if run.arguments.aged else limits[workload]
                print(f"| {workload.name} | {count:,} | {limit:,} |", flush=True)
                if count > limit:
                    exceeded.append(workload.name)
        for name, count, limit in storage_counts(run):
            print(f"| {name} | {count:,} | {limit:,} |")
            if count > limit:
                exceeded.append(name)
    if exceeded:
        raise SystemExit(f"error: above the limit: {'; '.join(exceeded)}")


if __name__ == "__main__":
    main()
