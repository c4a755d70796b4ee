#!/usr/bin/env python3
"""Kontiki, etcd and Redis on one machine, in one run, interleaved.

Starts three Kontiki nodes, three etcd nodes and one Redis (`appendfsync always`) on loopback, then
runs the cells below in interleaved rounds. The system order changes each round, so background noise
affects all systems alike. Dirty pages are written back between measurements. Reports the median of
the rounds as JSON and as a table. Stops all its servers, even on failure.

Needs: cargo build --release; redis-server and etcd in PATH (Debian: redis-server, etcd-server).
The load comes from `kontiki bench kv` for all three. etcd is called by gRPC, the others by RESP,
which is part of any difference.
"""

import runner
from runner import Json, kv
from runner.systems import Etcd, Kontiki, Redis, System

CELLS = [
    kv.Cell("put-64-leader", 64, reads=False),
    kv.Cell("put-64-spread", 64, reads=False),
    kv.Cell("get-64-leader", 64, reads=True),
    kv.Cell("get-64-spread", 64, reads=True),
    kv.Cell("put-1-leader", 1, reads=False),
    kv.Cell("put-256-leader", 256, reads=False),
    kv.Cell("put-256-spread", 256, reads=False),
]


def comparisons(results: Json) -> Json:
    """Returns the ratios that `cargo xtask acceptance failover` checks, and those to Redis."""
    ratios = {}

    def add(name: str, cell: str, system: str, figure: str = "ops_per_second") -> None:
        if "kontiki" in results and system in results:
            ratios[name] = round(
                results["kontiki"][cell][figure] / results[system][cell][figure], 3
            )

    for cell, *_ in CELLS:
        add(f"{cell}_vs_etcd", cell, "etcd")
    add("put-1-leader_p50_share_of_etcd", "put-1-leader", "etcd", "p50_us")
    for cell in ("put-64-leader", "get-64-leader", "put-256-leader"):
        add(f"{cell}_vs_redis", cell, "redis")
    return ratios


def main() -> None:
    parser = runner.parser(__doc__, "kv-side-by-side")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of a measurement")
    parser.add_argument("--only", default="redis,etcd,kontiki", help="the systems to measure")
    parser.add_argument("--kontiki-args", default="", help="further arguments of `kontiki up`")
    parser.add_argument("--lease-args", default="", help="also measure reads with these arguments")
    with runner.start(parser) as run:
        only, extra = run.arguments.only.split(","), run.arguments.kontiki_args.split()
        if unknown := set(only) - {"redis", "etcd", "kontiki"}:
            parser.error(f"unknown systems: {', '.join(unknown)}")
        plan: dict[System, list[kv.Cell]] = {}
        if "redis" in only:
            plan[Redis(run)] = [cell for cell in CELLS if cell.name.endswith("-leader")]
        if "etcd" in only:
            plan[Etcd(run)] = CELLS
        if "kontiki" in only:
            plan[Kontiki(run, "kontiki", *extra)] = CELLS
        if lease := run.arguments.lease_args.split():
            plan[Kontiki(run, "kontiki-lease", *extra, *lease)] = [c for c in CELLS if c.reads]
        contenders = [kv.Contender(it.name, it, it.target, cells) for it, cells in plan.items()]
        results = kv.compare(run, CELLS, contenders)
        ratios = comparisons(results)
        if redis := results.get("redis"):
            results["redis"] = {cell.replace("leader", "single"): redis[cell] for cell in redis}
        setting = {
            "nodes": {"redis": 1, "etcd": 3, "kontiki": 3},
            "generator": "kontiki bench kv, on the same machine",
            "etcd_connections": "one for 8 clients",
            "durability": "all of them reply after fdatasync",
        }
        kv.publish(run, [*plan], results, ratios, **setting)


if __name__ == "__main__":
    main()
