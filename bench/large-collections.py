#!/usr/bin/env python3
"""The peak memory of a node with a list, a stream or a sorted set that is larger than `memory`.

Each is written, read, migrated to another group, backed up, restored, read again and trimmed.
"""

import base64
import contextlib
import random
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import runner
from runner import Json, output
from runner.client import Client, Command
from runner.systems import Kontiki, memory_mib

MEMORY_MIB = 128
BATCH = 100


def element(number: int, size: int) -> bytes:
    return base64.b64encode(random.Random(number).randbytes(size * 3 // 4))


def add(kind: str, number: int, size: int) -> Command:
    value = element(number, size).decode()
    commands: dict[str, Command] = {
        "list": ("RPUSH", kind, value),
        "stream": ("XADD", kind, f"{number}-1", "field", value),
        "zset": ("ZADD", kind, number, value),
    }
    return commands[kind]


def verify(client: Client, kind: str, count: int, size: int) -> None:
    command = {"list": "LRANGE", "stream": "XRANGE", "zset": "ZRANGE"}[kind]
    for first in range(0, count, BATCH):
        reply = client.call(command, kind, first, first + BATCH - 1)
        found = [entry[1][1] for entry in reply] if kind == "stream" else reply
        if found != [element(n, size) for n in range(first, first + BATCH)]:
            raise SystemExit(f"error: the {kind} differs after element {first}")


def measure(run: runner.Run, kind: str) -> Json:
    flags = "--groups", "2", "--memory", f"{MEMORY_MIB}MiB"
    store = Kontiki(run, kind, *flags, nodes=run.arguments.nodes)
    client, pids, backup = Client(store.ports[0]), store.pids(), store.directory / "backup"
    size: int = run.arguments.element_bytes
    count = run.arguments.mb * 10**6 // size // BATCH * BATCH
    steps: Json = {}

    @contextlib.contextmanager
    def step(name: str) -> Iterator[None]:
        for pid in pids:
            # Resets the peak.
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        start = time.monotonic()
        yield
        peak = max(memory_mib(pid, "VmHWM") for pid in pids)
        steps[name] = {"peak_mib": peak, "seconds": round(time.monotonic() - start, 1)}
        print(kind, name, steps[name], flush=True)

    def kontiki(*words: object) -> None:
        output(store.binary, *words, "--addr", store.admin)

    slot = int(client.call("CLUSTER", "KEYSLOT", kind))
    with step("write"):
        for first in range(0, count, BATCH):
            client.pipeline([add(kind, n, size) for n in range(first, first + BATCH)])
    with step("read"):
        verify(client, kind, count, size)
    with step("migrate"):
        kontiki("cluster", "move", "--slots", slot, "--to", 2 if slot < 8192 else 1)
    with step("back up"):
        kontiki("backup", backup)
    with step("restore"):
        client.call("DEL", kind)
        kontiki("restore", backup)
        verify(client, kind, count, size)
    with step("trim"):
        trims: dict[str, Command] = {
            "list": ("LTRIM", kind, count // 2, -1),
            "stream": ("XTRIM", kind, "MAXLEN", count // 2),
            "zset": ("ZREMRANGEBYRANK", kind, 0, -1001),
        }
        client.call(*trims[kind])
    run.close()
    shutil.rmtree(store.directory)
    return steps


def main() -> None:
    parser = runner.parser(__doc__, "large-collections")
    parser.add_argument("--mb", type=int, default=400, help="the size of each collection")
    parser.add_argument("--element-bytes", type=int, default=2000, help="the size of an element")
    parser.add_argument("--nodes", type=int, default=1, help="the size of the cluster")
    with runner.start(parser) as run:
        kinds = {kind: measure(run, kind) for kind in ("list", "stream", "zset")}
        peak = max(step["peak_mib"] for steps in kinds.values() for step in steps.values())
        run.publish(steps=kinds, comparisons={"peak_share_of_memory": round(peak / MEMORY_MIB, 2)})


if __name__ == "__main__":
    main()
