#!/usr/bin/env python3
"""Recovery time: from restarting a loaded system after SIGKILL to its first linearizable read.

Measures three Kontiki nodes, and one Redis and three etcd nodes if they are installed, each with
its files in the page cache and evicted from it.
"""

import base64
import contextlib
import json
import os
import shutil
import signal
import time
import urllib.request
from typing import cast

import runner
from runner.client import Client
from runner.load import bench_kv
from runner.systems import Etcd, Kontiki, Redis, System, address, connect

# The key and the value of the last write.
MARKER = "last-write"
ENCODED = base64.b64encode(MARKER.encode()).decode()


def call_etcd(system: System, method: str, **fields: str) -> runner.Json:
    url = f"http://{address(system.ports[0])}/v3/kv/{method}"
    with urllib.request.urlopen(url, json.dumps(fields).encode(), timeout=20) as reply:
        return dict(json.load(reply))


def read_marker(system: System) -> bool:
    """Raises one of the errors that `wait_until` retries while the system is unavailable."""
    if isinstance(system, Etcd):
        found = "kvs" in call_etcd(system, "range", key=ENCODED)
    else:
        found = Client(system.ports[0]).call("GET", MARKER) == MARKER.encode()
    if not found:
        raise SystemExit(f"error: {system.name} has lost its last write")
    return True


def is_closed(port: int) -> bool:
    with contextlib.suppress(ConnectionRefusedError), connect(port):
        return False
    return True


def restart(system: System, cached: bool) -> int:
    """Kills and restarts the system. Returns the milliseconds until its first read."""
    for pid in {*system.pids(), *(process.pid for process in system.processes)}:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    killed, system.processes = system.processes, []
    for process in killed:
        process.wait()
    system.wait_until(lambda: all(map(is_closed, system.ports)))
    if not cached:
        # Dirty pages cannot be evicted.
        os.sync()
        for path in filter(os.path.isfile, system.directory.rglob("*")):
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    start = time.monotonic()
    for process in killed:
        system.spawn(*cast(tuple[str, ...], process.args))
    system.wait_until(lambda: read_marker(system), interval=0.01)
    elapsed = time.monotonic() - start
    if isinstance(system, Kontiki):
        system.wait_until(lambda: all(node["alive"] for node in system.status()["nodes"]))
    return round(elapsed * 1e3)


def measure(run: runner.Run, system: System, value_bytes: int) -> dict[str, list[int]]:
    # A run of reads first writes every key.
    keys = (run.arguments.mib << 20) // value_bytes
    flags = dict(clients=64, read_share=1, keys=keys, value_bytes=value_bytes)
    if isinstance(system, Etcd):
        bench_kv(run, system.target, system.ports, 0.1, **flags)
        call_etcd(system, "put", key=ENCODED, value=ENCODED)
    else:
        bench_kv(run, system.target, system.ports, 0.1, pipeline=16, **flags)
        Client(system.ports[0]).call("SET", MARKER, MARKER)
    times = {
        f"{system.name}_{name}_first_read_ms": [restart(system, cached) for _ in range(run.rounds)]
        for name, cached in (("cached", True), ("uncached", False))
    }
    run.close()
    shutil.rmtree(system.directory)
    return times


def main() -> None:
    parser = runner.parser(__doc__, "restart")
    parser.add_argument("--mib", type=int, default=1024, help="the total size of the values")
    os.environ["ETCD_QUOTA_BACKEND_BYTES"] = str(8 << 30)
    with runner.start(parser) as run:
        times: dict[str, list[int]] = {}
        for size in (1024, 128):
            times |= measure(run, Kontiki(run, f"kontiki_{size}", "--groups", "3"), size)
        slowest = max(max(rounds) for rounds in times.values())
        if shutil.which("redis-server"):
            times |= measure(run, Redis(run, "redis_1024"), 1024)
        if shutil.which("etcd"):
            times |= measure(run, Etcd(run, "etcd_1024"), 1024)
        run.publish(comparisons=times | {"slowest_first_read_ms": slowest})
    print(run.arguments.out.read_text(), end="")


if __name__ == "__main__":
    main()
