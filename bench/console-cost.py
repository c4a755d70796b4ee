#!/usr/bin/env python3
"""The cost of the console: the throughput of SET with a page's streams open and closed, by turns.

Kontiki has three nodes and three groups. No browser runs, since it would compete for the cores.

Needs: cargo build --release; redis-benchmark in PATH.
"""

import argparse
import contextlib
import re
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

# The streams of each row, and the seconds that the nodes need to start and to stop sampling keys.
PAGES = {
    "Overview, Raft, Performance and Events at once":
        (["overview", "raft", "performance", "clients", "events", "audit"], 0, 0),
    "Slots and Keys at once": (["slots", "hot-keys"], 2, 13),
}


def connect(address: str) -> socket.socket:
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), timeout=60)


def drain(stream: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while stream.recv(1 << 20):
            pass


@contextlib.contextmanager
def watching(address: str, resources: list[str]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for resource in resources:
            stream = stack.enter_context(connect(address))
            stream.sendall(f"GET /api/{resource} HTTP/1.1\r\nHost: {address}\r\n"
                           "Accept: text/event-stream\r\n\r\n".encode())
            if b" 200 " not in stream.recv(64):
                raise SystemExit(f"error: cannot stream {resource}")
            threading.Thread(target=drain, args=[stream], daemon=True).start()
            stack.callback(stream.shutdown, socket.SHUT_RDWR)
        yield


def commands(address: str) -> int:
    with connect(address) as node, node.makefile("rb") as replies:
        node.sendall(b"INFO stats\r\n")
        line = next(line for line in replies if line.startswith(b"total_commands_processed:"))
        return int(line.split(b":")[1])


def rate(address: str, seconds: float) -> float:
    before, start = commands(address), time.monotonic()
    time.sleep(seconds)
    return (commands(address) - before) / (time.monotonic() - start)


def compare(resp: str, http: str, rounds: int, seconds: float) -> None:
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
        ratios = [2 * it / (before + after) for it, before, after in zip(opened, closed, closed[1:])]
        error = statistics.stdev(ratios) / len(ratios) ** 0.5
        print(f"| {title} | {statistics.mean(closed):,.0f} | {statistics.mean(opened):,.0f} "
              f"| {statistics.mean(ratios):.3f} ± {error:.3f} |", flush=True)


def cpu_share(pids: list[str], seconds: float) -> float:
    """Returns the share of one core that the processes use together."""
    def nanos() -> int:
        threads = (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
        return sum(int(path.read_text().split()[0]) for path in threads)
    before = nanos()
    time.sleep(seconds)
    return (nanos() - before) / 1e9 / seconds


def compare_idle(pids: list[str], http: str) -> None:
    """Prints the CPU time of the streams alone, which has less noise than the throughput."""
    everything = [resource for resources, _, _ in PAGES.values() for resource in resources]
    with watching(http, everything):
        time.sleep(1)
        opened = cpu_share(pids, 10)
    print(f"\nCPU of the idle nodes: {opened:.2%} of a core with all these pages open, "
          f"{cpu_share(pids, 10):.2%} with none")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--kontiki", default=str(ROOT / "target/release/kontiki"),
                        help="the binary (default: target/release/kontiki)")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=4, help="the length of each period")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/console-cost",
                        help="for the store's data; emptied")
    arguments = parser.parse_args()
    # Turn SIGTERM into an exception, so that cleanup stops the store.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    shutil.rmtree(arguments.dir, ignore_errors=True)
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, arguments.dir, ignore_errors=True)

        def start(*command: str, stdout: int) -> subprocess.Popen[str]:
            process = stack.enter_context(subprocess.Popen(command, stdout=stdout, text=True))
            stack.callback(process.terminate)
            return process

        up = start(arguments.kontiki, "up", "--base-port", "0", "--dir", str(arguments.dir),
                   stdout=subprocess.PIPE)
        table = "".join(up.stdout.readline() for _ in range(3)) if up.stdout else ""
        nodes = re.findall(r"pid (\d+) +resp (\S+) .* http (\S+)", table)
        if not nodes:
            raise SystemExit("error: kontiki up did not start")
        _, resp, http = nodes[0]
        load = start("redis-benchmark", "-p", resp.split(":")[1], "-c", "64", "-r", "100000",
                     "-n", "2000000000", "--csv", "-t", "set", stdout=subprocess.DEVNULL)
        time.sleep(10)
        compare(resp, http, arguments.rounds, arguments.seconds)
        load.terminate()
        time.sleep(10)
        compare_idle([pid for pid, _, _ in nodes], http)


if __name__ == "__main__":
    main()
