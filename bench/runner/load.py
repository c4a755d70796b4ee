"""The load generators: `kontiki bench kv`, redis-benchmark, and the job queues in bench/queues."""

import argparse
import importlib
import json
import sys
from pathlib import Path

from . import ROOT, Json, Run, options, output
from .systems import address

PERCENTILES = ("p50_us", "p99_us", "p999_us")


def bench_kv(run: Run, target: str, ports: list[int], seconds: float, **flags: object) -> Json:
    """Returns the report of a run of only reads or only writes, with their percentiles on top."""
    if target == "etcd" and isinstance(clients := flags.get("clients"), int):
        # etcd is fastest with eight calls per connection, and a sixth slower with one.
        flags["connections"] = max(1, clients // 8)
    words = options(target=target, addr=",".join(map(address, ports)), seconds=seconds, **flags)
    # Reads are preceded by a write of every key.
    timeout = 300 + 10 * seconds + int(str(flags.get("keys", 0))) / 1000
    reply = output(run.kontiki, "bench", "kv", "--json", *words, timeout=timeout)
    report: Json = json.loads(reply)
    operations = report["reads"] or report["writes"]
    if operations is None:
        raise SystemExit(f"error: {target}: no operation succeeded: {report['first_error']}")
    return report | {figure: operations[figure] for figure in PERCENTILES}


def redis_benchmark(
    port: int, clients: int, requests: int, *words: object, keys: int = 100_000
) -> float:
    """Returns requests per second."""
    flags = ["-p", port, "-c", clients, "-n", requests, "-r", keys, "--csv"]
    # The first column is the unescaped command, so count from the end.
    return float(output("redis-benchmark", *flags, *words).splitlines()[-1].split('","')[-7])


class Queues:
    """The programs in bench/queues, with the libraries of tests/clients/apps."""

    @staticmethod
    def add_flag(flags: argparse.ArgumentParser) -> None:
        default = ROOT / "target/tmp/client-apps"
        flags.add_argument("--home", type=Path, default=default, help="where libraries are kept")

    def __init__(self, run: Run) -> None:
        self.home: Path = run.arguments.home.resolve()
        sys.path.insert(0, str(ROOT / "tests/clients/apps"))
        apps = importlib.import_module("run")
        apps.install(self.home, apps.programs())

    def rate(self, program: str, port: int, *arguments: object) -> float:
        """Returns jobs per second."""
        node = ["env", f"NODE_PATH={self.home}/node/node_modules", "node"]
        interpreter = node if program.endswith(".js") else [f"{self.home}/python/bin/python"]
        path, url = ROOT / "bench/queues" / program, f"redis://{address(port)}"
        return float(output(*interpreter, path, url, *arguments).split()[-1])
