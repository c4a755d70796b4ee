#!/usr/bin/env python3
"""The workloads of ratio-to-redis.py, with a simulated network delay between the nodes.

Kontiki's default cluster and etcd each run with several round-trip times. Their peer traffic passes
through a proxy that delays it, and clients connect directly. The proxy shares the machine's cores,
so the clusters without a delay use it too. The baseline is one Redis that syncs every write.

Needs: cargo build --release; redis-server, redis-benchmark and etcd in PATH.
"""

import argparse
import datetime
import importlib
import json
import signal
import sys
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
# Import the sibling script without writing bytecode into the tree.
sys.dont_write_bytecode = True
ratio: Any = importlib.import_module("ratio-to-redis")
base: Any = ratio.base

ROUND_TRIPS_MS = [0.0, 0.5, 2.0]


def start_proxy(system: Any, round_trip_ms: float, targets: list[int]) -> list[int]:
    """Starts a delay proxy as a process of `system`. Returns its port for each target."""
    first = base.free_ports(range(len(targets)))
    ports = [first + at for at in range(len(targets))]
    routes = [f"{port}={target}" for port, target in zip(ports, targets)]
    system.spawn([sys.executable, str(HERE / "delay-proxy.py"), str(round_trip_ms / 2), *routes])
    base.wait_until("the proxy", lambda: base.accepts(ports[-1]))
    return ports


def start_kontiki(system: Any, round_trip_ms: float) -> None:
    first = base.free_ports([add + node for add in (0, 100, 200) for node in range(3)])
    system.admin = f"127.0.0.1:{first + 100}"
    proxied = start_proxy(system, round_trip_ms, [first + 100 + node for node in range(3)])
    for node in range(3):
        peers = [f"--peer={peer + 1}=127.0.0.1:{proxied[peer]}" for peer in range(3) if peer != node]
        system.spawn([system.binary, "node", "--id", str(node + 1), "--bootstrap", "--groups", "3",
                      "--dir", str(system.directory / f"node-{node + 1}"),
                      "--listen", f"127.0.0.1:{first + node}",
                      "--advertise-grpc", f"127.0.0.1:{proxied[node]}", *peers])
    base.wait_until("Kontiki", lambda: system.leader() is not None)


def start_servers(systems: list[Any], arguments: argparse.Namespace, directory: Path) -> list[Any]:
    """Starts all systems, and appends each to `systems` for the caller to stop."""
    servers = [ratio.start_redis(systems, "redis", "redis-server", directory)]
    if arguments.valkey:
        servers.append(ratio.start_redis(systems, "valkey", arguments.valkey, directory))
    for ms in ROUND_TRIPS_MS:
        kontiki = base.Kontiki(f"kontiki-{ms:g}", directory, arguments.kontiki, [])
        etcd = base.Etcd(f"etcd-{ms:g}", directory)
        systems += [kontiki, etcd]
        start_kontiki(kontiki, ms)
        etcd.start(lambda ports, etcd=etcd, ms=ms: start_proxy(etcd, ms, ports))
        for system in (kontiki, etcd):
            servers.append(ratio.Server(system.name, system.target, system.addresses("leader")[0]))
    return servers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kontiki", default=str(ratio.ROOT / "target/release/kontiki"))
    parser.add_argument("--valkey", help="path of a valkey-server to measure too")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--dir", type=Path, default=ratio.ROOT / "target",
                        help="on the disk to measure")
    parser.add_argument("--out", type=Path, default=HERE / "results/network-delay.json")
    arguments = parser.parse_args()
    # Turn SIGTERM into an exception, so that cleanup stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    document = {
        "commit": base.commit(),
        "date": datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="seconds"),
        "setting": {"rounds": arguments.rounds, "round_trips_ms": [f"{ms:g}" for ms in ROUND_TRIPS_MS]},
    }
    with tempfile.TemporaryDirectory(dir=arguments.dir) as directory:
        document["machine"] = base.machine(Path(directory))
        systems: list[Any] = []
        try:
            servers = start_servers(systems, arguments, Path(directory))
            # A delayed cluster is several times slower, so send fewer requests.
            workloads = [load._replace(requests=load.requests // 2) for load in ratio.WORKLOADS]
            document["workloads"] = [
                ratio.measure_throughput(arguments, servers, load) for load in workloads
            ]
        finally:
            for system in systems:
                system.stop()
    arguments.out.write_text(json.dumps(document, indent=2) + "\n")


if __name__ == "__main__":
    main()
