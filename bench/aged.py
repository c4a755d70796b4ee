#!/usr/bin/env python3
"""An ageing store: sessions, locks, a queue with a stalled consumer and a cache that is flushed.

Three nodes get a constant load in three databases. For each tenth of the run, it reports their CPU
time per command, the largest resident size, and the latency of a bystander that reads one key.
The comparisons relate the last three tenths to the three before them.
"""

import itertools
import multiprocessing
import os
import random
import re
import statistics
import time
import urllib.request
from collections.abc import Callable
from multiprocessing.sharedctypes import Synchronized

import runner
from runner.client import Client, Command
from runner.systems import Kontiki, address, cpu_seconds, memory_mib

STEPS_PER_SECOND = 50
SESSIONS = 100_000
FLUSH_STEPS = 90 * STEPS_PER_SECOND

Workload = Callable[[int], list[Command]]


def sessions(_: int) -> list[Command]:
    first, *others = (f"session:{random.randrange(SESSIONS)}" for _ in range(16))
    return [("SET", first, "s" * 100, "EX", 1800), *(("EXPIRE", key, 1800) for key in others)]


def locks(step: int) -> list[Command]:
    names = [f"lock:{step}:{n}" for n in range(4)]
    taken: list[Command] = [("SET", name, 1, "NX", "PX", 30_000) for name in names]
    return [*taken, ("SET", f"limit:{step}", 1, "PX", 100), *(("DEL", name) for name in names)]


def queue(step: int) -> list[Command]:
    added: list[Command] = [("XADD", "jobs", "*", "job", os.urandom(500).hex()) for _ in range(10)]
    read = ("XREADGROUP", "GROUP", "workers", "stalled", "COUNT", 10, "STREAMS", "jobs", ">")
    return [*added, read] if step < 100 else added


def cache(step: int) -> list[Command]:
    if step % FLUSH_STEPS == FLUSH_STEPS // 2:
        return [("FLUSHDB",)]
    return [("SET", f"page:{step}:{n}", "p" * 200) for n in range(20)]


def drive(port: int, database: int, workload: Workload, sent: "Synchronized[int]") -> None:
    client, start = Client(port), time.monotonic()
    client.call("SELECT", database)
    for step in itertools.count():
        time.sleep(max(0, start + step / STEPS_PER_SECOND - time.monotonic()))
        commands = workload(step)
        client.pipeline(commands)
        with sent.get_lock():
            sent.value += len(commands)


def terms(store: Kontiki) -> int:
    with urllib.request.urlopen(f"http://{address(store.metrics_ports[0])}/metrics") as page:
        found = re.findall(rb"^kontiki_raft_term\{.*\} (\d+)", page.read(), re.MULTILINE)
    if not found:
        raise SystemExit("error: the metrics have no terms")
    return sum(map(int, found))


def observe(store: Kontiki, seconds: float, sent: "Synchronized[int]") -> dict[str, float]:
    client, pids, waits, resident = Client(store.ports[0]), store.pids(), list[float](), 0
    end, cpu, commands = time.monotonic() + seconds, sum(map(cpu_seconds, pids)), sent.value
    while (start := time.monotonic()) < end:
        client.call("GET", "bystander")
        waits.append((time.monotonic() - start) * 1e3)
        if len(waits) % 100 == 1:
            resident = max(resident, *(memory_mib(pid, "VmRSS") for pid in pids))
        time.sleep(0.01)
    commands = sent.value - commands + len(waits)
    return {
        "commands_per_second": round(commands / seconds),
        "cpu_us_per_command": round((sum(map(cpu_seconds, pids)) - cpu) / commands * 1e6),
        "p999_ms": round(sorted(waits)[len(waits) * 999 // 1000], 1),
        "longest_ms": round(max(waits), 1),
        "resident_mib": resident,
    }


def main() -> None:
    parser = runner.parser(__doc__, "aged")
    parser.add_argument("--seconds", type=float, default=900, help="the duration of the load")
    with runner.start(parser) as run:
        store = Kontiki(run, "kontiki", "--groups", "3")
        client = Client(store.ports[0])
        for first in range(0, SESSIONS, 500):
            keys = (f"session:{n}" for n in range(first, first + 500))
            client.pipeline([("SET", key, "s" * 100, "EX", 1800) for key in keys])
        client.pipeline([("SELECT", 1), ("XGROUP", "CREATE", "jobs", "workers", "$", "MKSTREAM")])
        sent, first_terms, drivers = multiprocessing.Value("q"), terms(store), []
        for database, workload in (0, sessions), (0, locks), (1, queue), (2, cache):
            arguments = (store.ports[database], database, workload, sent)
            drivers.append(multiprocessing.Process(target=drive, args=arguments))
            drivers[-1].start()
            run.callback(drivers[-1].kill)
        periods = []
        for _ in range(10):
            periods.append(observe(store, run.arguments.seconds / 10, sent))
            print(periods[-1], flush=True)
            if not all(driver.is_alive() for driver in drivers):
                raise SystemExit("error: a workload has failed")
        figures = {"longest_wait_ms": max(period["longest_ms"] for period in periods)}
        figures["elections"] = terms(store) - first_terms
        for name in "cpu_us_per_command", "p999_ms", "resident_mib":
            series = [period[name] for period in periods]
            growth = statistics.median(series[7:]) / statistics.median(series[4:7])
            figures[f"{name}_growth"] = round(growth, 2)
        run.publish(periods=periods, comparisons=figures)
    print(figures)


if __name__ == "__main__":
    main()
