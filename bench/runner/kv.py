"""Closed-loop comparisons with `kontiki bench kv`, including the servers' CPU and disk usage."""

import statistics
import sys
from collections.abc import Sequence
from typing import NamedTuple

from . import Json, Run, interleave
from .load import bench_kv
from .systems import System, address

# Report metrics to take the median of, and their names in the results.
FIGURES = {
    "ops_per_second": "ops_per_second",
    "p50_us": "p50_us",
    "p99_us": "p99_us",
    "p999_us": "p999_us",
    "ops_per_server_cpu_second": "ops_per_server_cpu_second",
    "syncs_per_second": "fdatasyncs_per_second",
    "server_disk_bytes_per_op": "disk_bytes_per_op",
    "server_rss_bytes": "server_rss_bytes",
    "generator_cpu_seconds": "generator_cpu_seconds",
}


class Cell(NamedTuple):
    """A workload. Clients connect to all nodes, unless its name ends with `-leader`."""

    name: str
    clients: int
    reads: bool


class Contender(NamedTuple):
    """A system, the protocol of its clients, and the cells that it runs."""

    name: str
    system: System
    target: str
    cells: Sequence[Cell]
    # The number of replicas to `WAIT` for after each write.
    wait: int = 0


def compare(run: Run, cells: Sequence[Cell], contenders: list[Contender]) -> Json:
    """Returns a summary for each contender and cell."""
    by_name = {contender.name: contender for contender in contenders}
    runs = interleave(run.rounds, cells, [*by_name], lambda c, name: measure(run, c, by_name[name]))
    return {it.name: {c.name: summary(runs[c][it.name]) for c in it.cells} for it in contenders}


def measure(run: Run, cell: Cell, contender: Contender) -> Json | None:
    name, system, target, cells, wait = contender
    if cell not in cells:
        return None
    flags: Json = {"clients": cell.clients, "read_share": int(cell.reads), "value_bytes": 128}
    flags["server_pids"] = ",".join(map(str, system.pids()))
    if urls := [f"http://{address(port)}/metrics" for port in system.metrics_ports]:
        flags["metrics"] = ",".join(urls)
    if wait:
        flags["wait"] = wait
    # One node of Redis Cluster suffices to discover the masters.
    one_node = cell.name.endswith("-leader") or system.target == "redis-cluster"
    ports = [system.leader()] if one_node else system.ports
    report = bench_kv(run, target, ports, run.arguments.seconds, **flags)
    print(f"{name:21} {cell.name:15} {report['ops_per_second']:10,.0f}/s", file=sys.stderr)
    return report


def summary(reports: list[Json]) -> Json:
    """Aggregates a cell's reports into medians, spread and total errors."""
    result = {}
    for figure, name in FIGURES.items():
        values = [report[figure] for report in reports if report[figure] is not None]
        result[name] = statistics.median(values) if values else None
    rates = [report["ops_per_second"] for report in reports]
    return result | {
        "ops_per_second_min": min(rates),
        "ops_per_second_max": max(rates),
        "longest_gap_ms": max(report["longest_gap_ms"] for report in reports),
        "errors": sum(report["errors"] for report in reports),
        "first_error": next(filter(None, (report["first_error"] for report in reports)), None),
    }


def publish(
    run: Run, systems: list[System], results: Json, ratios: Json, **setting: object
) -> None:
    """Writes the result file, and prints it as a Markdown table. Fails if Kontiki had errors."""
    common = dict(rounds=run.rounds, seconds=run.arguments.seconds, value_bytes=128, keys=10000)
    versions = {system.name: system.version for system in systems}
    run.publish(versions=versions, setting=common | setting, results=results, comparisons=ratios)
    print("| cell | system | ops/s | p50 ms | p99 ms | ops per CPU s | fdatasyncs/s | errors |")
    print("|---|---|---:|---:|---:|---:|---:|---:|")
    rows = [(cell, name) for name in results for cell in results[name]]
    for cell, name in sorted(rows):
        row = results[name][cell]
        counts = [row["ops_per_server_cpu_second"], row["fdatasyncs_per_second"], row["errors"]]
        columns = [cell, name, f"{row['ops_per_second']:,.0f}"]
        columns += [f"{row[figure] / 1e3:.2f}" for figure in ("p50_us", "p99_us")]
        columns += ["-" if count is None else f"{count:,.0f}" for count in counts]
        print("|", " | ".join(columns), "|")
    for name, value in ratios.items():
        print(f"{name}: {value}")
    for cell, row in results.get("kontiki", {}).items():
        if row["errors"]:
            raise SystemExit(f"error: {cell}: {row['first_error']}")
