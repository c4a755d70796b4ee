#!/usr/bin/env python3
"""The cost of one sick node, and the false alarms of a saturated store. Linux only.

The Sentinel master of three nodes gets a lasting fault. One client of each node, and one that
follows Sentinel, keep sending an MSET on three groups. Those of unready nodes do not count.
"""

import contextlib
import os
import signal
import socket
import statistics
import threading
import time
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import runner
from runner import CommandFailed, Json, output
from runner.client import Client
from runner.systems import Kontiki, System

FAULTS = ("kill", "hung", "link", "full", "slow")
SECONDS_BEFORE, SECONDS_AFTER = 4, 12
# A slower reply counts as a failure.
LATENCY_MAX = 0.25
CLIENT_TIMEOUT = 3


class Links:
    """Proxies between the nodes, which drop the traffic of chosen callers."""

    def __init__(self) -> None:
        # The process that cannot reach a node, by the node's index.
        self.blocked: dict[int, int] = {}

    def __call__(self, _: System, ports: Sequence[int]) -> list[int]:
        listeners = [socket.create_server(("127.0.0.1", 0)) for _port in ports]
        for index, route in enumerate(zip(listeners, ports, strict=True)):
            threading.Thread(target=self.serve, args=(index, *route), daemon=True).start()
        return [listener.getsockname()[1] for listener in listeners]

    def serve(self, index: int, listener: socket.socket, port: int) -> None:
        while True:
            with contextlib.suppress(OSError):
                caller, (_, source) = listener.accept()
                node = socket.create_connection(("127.0.0.1", port))
                for ends in ((caller, node), (node, caller)):
                    arguments = (index, source, *ends)
                    threading.Thread(target=self.copy, args=arguments, daemon=True).start()

    def copy(self, index: int, source: int, reader: socket.socket, writer: socket.socket) -> None:
        is_cut: bool | None = None
        with contextlib.suppress(OSError):
            writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := reader.recv(1 << 16):
                if is_cut is None and index in self.blocked:
                    is_cut = owns_port(self.blocked[index], source)
                if not is_cut:
                    writer.sendall(data)
            writer.shutdown(socket.SHUT_RDWR)


def owns_port(pid: int, port: int) -> bool:
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    return any(link.resolve().name in sockets for link in Path(f"/proc/{pid}/fd").iterdir())


def get(port: int, path: str) -> str | None:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with contextlib.suppress(OSError):
        return str(direct.open(f"http://127.0.0.1:{port + 200}{path}", timeout=5).read().decode())
    return None


def master(store: Kontiki) -> int:
    for port in store.ports:
        with contextlib.suppress(OSError, CommandFailed, IndexError):
            return int(Client(port).call("SENTINEL", "get-master-addr-by-name", "mymaster")[1])
    raise CommandFailed("error: no node names a master")


def write(store: Kontiki, port: int | None, end: float) -> list[tuple[float, float]]:
    """Returns each request's end and latency, which is infinite if it failed."""
    samples: list[tuple[float, float]] = []
    client: Client | None = None
    while (start := time.monotonic()) < end:
        try:
            client = client or Client(port or master(store))
            client.socket.settimeout(CLIENT_TIMEOUT)
            client.call("MSET", *(word for tag in "abc" for word in (f"{{{tag}}}{port}", 1)))
            samples.append((time.monotonic(), time.monotonic() - start))
        except (OSError, CommandFailed):
            client = None
            samples.append((time.monotonic(), float("inf")))
        time.sleep(0.02)
    return samples


def measure(run: runner.Run, fault: str, groups: int) -> Json:
    # Each node reads its disk's state from a named pipe.
    script = 'mkfifo "$0/disk-$$" && _KONTIKI_DISK_FAULTS=1 exec "$@" <>"$0/disk-$$"'
    links, flags = Links(), ("--groups", str(groups))
    proxy = links if fault == "link" else lambda _, ports: ports
    launcher = ("sh", "-c", script, str(run.directory))
    store = Kontiki(run, f"{fault}-{groups}", *flags, proxy=proxy, launcher=launcher)
    time.sleep(2)
    pids, sick = store.pids(), store.ports.index(master(store))
    start = time.monotonic() + SECONDS_BEFORE
    with ThreadPoolExecutor(4) as pool:
        ports = [*store.ports, None]
        clients = {port: pool.submit(write, store, port, start + SECONDS_AFTER) for port in ports}
        time.sleep(SECONDS_BEFORE)
        if fault == "kill":
            os.kill(pids[sick], signal.SIGKILL)
        elif fault == "link":
            peer = (sick + 1) % 3
            links.blocked = {sick: pids[peer], peer: pids[sick]}
        else:
            (run.directory / f"disk-{pids[sick]}").write_text(f"{fault}\n")
    counted = [it for port, it in clients.items() if port is None or get(port, "/readyz")]
    samples = [(end - start, latency) for it in counted for end, latency in it.result()]
    run.close()
    before = statistics.median(latency for end, latency in samples if end < 0)
    after = statistics.median(latency for end, latency in samples if end > SECONDS_AFTER - 4)
    outage = max([0.0, *(end for end, latency in samples if latency > LATENCY_MAX)])
    result = {"served_after_s": round(outage, 1), "latency_ratio": round(after / before, 2)}
    print(f"{fault}, {groups} groups, {len(counted) - 1} nodes ready: {result}", flush=True)
    return result


def count_false_alarms(run: runner.Run, seconds: int) -> int:
    store = Kontiki(run, "saturated", "--groups", "3")
    end, alarms = time.monotonic() + seconds, 0

    def load(port: int, size: int) -> None:
        while time.monotonic() < end:
            flags = f"-p {port} -t set -c 16 -P 16 -r 20000 -n 20000 -d {size} -q"
            output("redis-benchmark", *flags.split())

    with ThreadPoolExecutor(3) as pool:
        loads = pool.map(load, store.ports, (16, 1000, 16000))
        while time.monotonic() < end:
            # A sickness lasts for three seconds at least.
            time.sleep(1)
            lines = (get(store.ports[0], "/metrics") or "").splitlines()
            sick = [line.endswith(" 1") for line in lines if line.startswith("kontiki_node_sick")]
            alarms += not sick or any(sick)
        list(loads)
    print(f"saturated for {seconds} s: {alarms} samples with a sick or silent node")
    return alarms


def main() -> None:
    parser = runner.parser(__doc__, "sick-node")
    parser.add_argument("--faults", nargs="*", choices=FAULTS, default=FAULTS)
    parser.add_argument("--load-seconds", type=int, default=300, help="the time of the saturation")
    with runner.start(parser, "redis-benchmark") as run:
        cells = [(fault, groups) for fault in run.arguments.faults for groups in (1, 3)]
        faults = {f"{fault}-{groups}": measure(run, fault, groups) for fault, groups in cells}
        worst: Json = {"false_alarms": count_false_alarms(run, run.arguments.load_seconds)}
        for figure in "served_after_s", "latency_ratio":
            worst[figure] = max((result[figure] for result in faults.values()), default=0)
        run.publish(faults=faults, comparisons=worst)


if __name__ == "__main__":
    main()
