#!/usr/bin/env python3
"""The cost of the console: the throughput of SET with a page's streams open and closed, by turns.

Kontiki has three nodes and three groups. No browser runs, since it would compete for the cores.

Needs: cargo build --release; redis-benchmark in PATH.
"""

import contextlib
import socket
import statistics
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import runner
from runner.systems import Kontiki, address, connect

# The streams of each row, and the seconds that the nodes need to start and to stop sampling keys.
PAGES = {
    "Overview, Raft, Performance and Events at once": (
        ["overview", "raft", "performance", "clients", "events", "audit"],
        0,
        0,
    ),
    "Slots and Keys at once": (["slots", "hot-keys"], 2, 13),
}


def drain(stream: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while stream.recv(1 << 20):
            pass


@contextlib.contextmanager
def watching(port: int, resources: list[str]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for resource in resources:
            stream = stack.enter_context(connect(port))
            stream.sendall(
                f"GET /api/{resource} HTTP/1.1\r\nHost: {address(port)}\r\n"
                "Accept: text/event-stream\r\n\r\n".encode()
            )
            if b" 200 " not in stream.recv(64):
                raise SystemExit(f"error: cannot stream {resource}")
            threading.Thread(target=drain, args=[stream], daemon=True).start()
            stack.callback(stream.shutdown, socket.SHUT_RDWR)
        yield


def commands(port: int) -> int:
    with connect(port) as node, node.makefile("rb") as replies:
        node.sendall(b"INFO stats\r\n")
        line = next(line for line in replies if line.startswith(b"total_commands_processed:"))
        return int(line.split(b":")[1])


def rate(port: int, seconds: float) -> float:
    before, start = commands(port), time.monotonic()
    time.sleep(seconds)
    return (commands(port) - before) / (time.monotonic() - start)


def compare(resp: int, http: int, rounds: int, seconds: float) -> None:
    print("| open pages | closed, SET/s | open, SET/s | ratio |\n|---|---:|---:|---:|")
    for title, (resources, warm_up, cool_down) in PAGES.items():
        closed, opened = [rate(resp, seconds)], []
        for _ in range(rounds):
            with watching(http, resources):
                time.sleep(warm_up)
                opened.append(rate(resp, seconds))
            time.sleep(cool_down)
            closed.append(rate(resp, seconds))
        # Each open period is compared with both of its neighbours, which cancels a drift.
        ratios = [2 * it / (closed[at] + closed[at + 1]) for at, it in enumerate(opened)]
        error = statistics.stdev(ratios) / len(ratios) ** 0.5
        print(
            f"| {title} | {statistics.mean(closed):,.0f} | {statistics.mean(opened):,.0f} "
            f"| {statistics.mean(ratios):.3f} ± {error:.3f} |",
            flush=True,
        )


def cpu_share(pids: list[int], seconds: float) -> float:
    """Returns the share of one core that the processes use together."""

    def nanos() -> int:
        threads = (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
        return sum(int(path.read_text().split()[0]) for path in threads)

    before = nanos()
    time.sleep(seconds)
    return (nanos() - before) / 1e9 / seconds


def compare_idle(pids: list[int], http: int) -> None:
    """Prints the CPU time of the streams alone, which has less noise than the throughput."""
    everything = [resource for resources, _, _ in PAGES.values() for resource in resources]
    with watching(http, everything):
        time.sleep(1)
        opened = cpu_share(pids, 10)
    print(
        f"\nCPU of the idle nodes: {opened:.2%} of a core with all these pages open, "
        f"{cpu_share(pids, 10):.2%} with none"
    )


def main() -> None:
    parser = runner.parser(__doc__)
    parser.set_defaults(rounds=20)
    parser.add_argument("--seconds", type=float, default=4, help="the length of each period")
    with runner.start(parser, "redis-benchmark") as run:
        store = Kontiki(run, "kontiki", "--groups", "3")
        resp, http = store.ports[0], store.metrics_ports[0]
        flags = f"-p {resp} -c 64 -r 100000 -n 2000000000 --csv -t set"
        load = store.spawn("redis-benchmark", *flags.split())
        time.sleep(10)
        compare(resp, http, run.rounds, run.arguments.seconds)
        load.terminate()
        time.sleep(10)
        compare_idle(store.pids(), http)


if __name__ == "__main__":
    main()
