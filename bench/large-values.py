#!/usr/bin/env python3
"""Elections, peak memory and a bystander's latency while a client writes and reads 32 MiB values.

The same bytes then go in values of 1 MiB, for comparison. One slot migrates in each phase.
"""

import os
import re
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import runner
from runner import Json, output
from runner.client import Client
from runner.systems import Kontiki, memory_mib

MEMORY_MIB = 512
VALUE_MIB = 32
VALUES = 4


def terms(store: Kontiki) -> int:
    """Returns the sum of the groups' Raft terms."""
    highest: dict[bytes, int] = {}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for port in store.metrics_ports:
        page = opener.open(f"http://127.0.0.1:{port}/metrics", timeout=30).read()
        for labels, term in re.findall(rb"^kontiki_raft_term(\S*) (\d+)", page, re.M):
            highest[labels] = max(highest.get(labels, 0), int(term))
    if not highest:
        raise SystemExit("error: the nodes report no terms")
    return sum(highest.values())


def bystander(port: int, stop: threading.Event) -> list[float]:
    """Returns the sorted latencies of small writes to all groups, in milliseconds."""
    client, waits = Client(port), list[float]()
    while not stop.wait(0.005):
        start = time.monotonic()
        client.call("SET", f"bystander:{len(waits) % 64}", 1)
        waits.append((time.monotonic() - start) * 1000)
    return sorted(waits)


def measure(run: runner.Run, nodes: int, parts: int, rounds: int | None) -> Json:
    """Runs `rounds` rounds, or else for `--seconds`. A round writes and reads 32 MiB in `parts`."""
    store = Kontiki(run, f"{nodes}-{parts}", "--groups", "3", "--replicas", "3", nodes=nodes)
    clients, pids = [Client(port) for port in store.ports], store.pids()
    value = os.urandom((VALUE_MIB << 20) // parts)
    slot = int(clients[0].call("CLUSTER", "KEYSLOT", "{0}"))
    move = "cluster", "move", "--slots", slot, "--to", 1 if slot > 8192 else 3
    # Let the leaders spread first.
    time.sleep(5)
    before, stop, done = terms(store), threading.Event(), 0
    with ThreadPoolExecutor() as threads:
        waits = threads.submit(bystander, store.ports[0], stop)
        start = time.monotonic()
        try:
            while done < (rounds or 2 * VALUES) or (
                not rounds and time.monotonic() - start < run.arguments.seconds
            ):
                if done == VALUES:
                    moved = threads.submit(output, store.binary, *move, "--addr", store.admin)
                for key in (f"{{{done % VALUES}}}{part}" for part in range(parts)):
                    clients[done % nodes].call("SET", key, value)
                    if clients[(done + 1) % nodes].call("GET", key) != value:
                        raise SystemExit(f"error: {key} differs")
                done += 1
            seconds = time.monotonic() - start
            moved.result()
        finally:
            stop.set()
    latencies = waits.result()
    result = {
        "rounds": done,
        "seconds": round(seconds, 1),
        "elections": terms(store) - before,
        "peak_mib": max(memory_mib(pid, "VmHWM") for pid in pids),
        "bystander_p99_ms": round(latencies[len(latencies) * 99 // 100]),
        "bystander_max_ms": round(latencies[-1]),
    }
    print(f"{nodes} nodes, {VALUE_MIB // parts} MiB", result, flush=True)
    run.close()
    return result


def main() -> None:
    parser = runner.parser(__doc__, "large-values")
    parser.add_argument("--seconds", type=int, default=60, help="the duration with large values")
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 5], help="the cluster sizes")
    with runner.start(parser) as run:
        large = {nodes: measure(run, nodes, 1, None) for nodes in run.arguments.nodes}
        small = {nodes: measure(run, nodes, VALUE_MIB, it["rounds"]) for nodes, it in large.items()}
        comparisons = {
            "extra_elections": max(large[n]["elections"] - small[n]["elections"] for n in large),
            "peak_share_of_memory": max(it["peak_mib"] for it in large.values()) / MEMORY_MIB,
        }
        run.publish(large=large, small=small, comparisons=comparisons)
        if comparisons["extra_elections"] > 0:
            raise SystemExit(f"error: large values caused elections; see {run.directory}")


if __name__ == "__main__":
    main()
