#!/usr/bin/env python3
"""The time per member and the peak memory of restoring sorted sets of small members."""

import time

import runner
from runner import Json, output
from runner.client import Client
from runner.systems import Kontiki, memory_mib

MEMORY_MIB = 128
BATCH = 10_000


def measure(run: runner.Run, members: int) -> Json:
    # More memory only shortens the loading.
    source = Kontiki(run, f"source-{members}", "--memory", "4GiB", nodes=1)
    client, backup = Client(source.ports[0]), source.directory / "backup"
    for first in range(0, members, BATCH):
        numbers = range(first, min(first + BATCH, members))
        client.call("ZADD", "set", *(word for n in numbers for word in (n, f"{n:036}")))
    output(source.binary, "backup", backup, "--addr", source.admin)
    run.close()
    target = Kontiki(run, f"target-{members}", "--memory", f"{MEMORY_MIB}MiB", nodes=1)
    start = time.monotonic()
    output(target.binary, "restore", backup, "--addr", target.admin)
    result = {
        "us_per_member": round((time.monotonic() - start) / members * 1e6, 1),
        "peak_mib": memory_mib(target.pids()[0], "VmHWM"),
    }
    client = Client(target.ports[0])
    for n in range(0, members, members // 100):
        if int(client.call("ZREVRANK", "set", f"{n:036}")) != members - 1 - n:
            raise SystemExit(f"error: member {n} has the wrong rank")
    print(members, result, flush=True)
    run.close()
    return result


def main() -> None:
    parser = runner.parser(__doc__, "restore-sorted-set")
    parser.add_argument("--members", type=int, default=1_000_000, help="the larger set's size")
    with runner.start(parser) as run:
        small, large = (measure(run, run.arguments.members * tenths // 10) for tenths in (3, 10))
        comparisons = {
            "peak_share_of_memory": round(large["peak_mib"] / MEMORY_MIB, 2),
            "time_per_member_ratio": round(large["us_per_member"] / small["us_per_member"], 2),
        }
        run.publish(small=small, large=large, comparisons=comparisons)


if __name__ == "__main__":
    main()
