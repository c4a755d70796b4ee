#!/usr/bin/env python3
"""Compares the overhead per item of `kontiki mr each` and GNU parallel, in interleaved rounds.

Both run `echo ITEM` two at a time, and keep each item's output and a record to resume from. Then
Kontiki runs ten times as many items, to show that time is linear and memory is bounded.

Needs: cargo build --release; GNU parallel.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import runner


def measure(command: list[str], items: int) -> tuple[float, float]:
    """Runs a command on a new list. Returns milliseconds per item and peak MiB."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "list").write_text("".join(f"{item}\n" for item in range(items)))
        start = time.monotonic()
        with open(Path(directory, "stdout"), "wb") as stdout:
            process = subprocess.Popen(command, cwd=directory, stdout=stdout)
        _, status, usage = os.wait4(process.pid, 0)
        if status != 0:
            raise SystemExit(f"{command[0]} failed")
        return (time.monotonic() - start) * 1000 / items, usage.ru_maxrss / 1024


def main() -> None:
    parser = runner.parser(__doc__, servers=False)
    parser.add_argument("--items", type=int, default=10_000)
    arguments = parser.parse_args()
    commands = {
        "kontiki": [os.path.abspath(arguments.kontiki), "mr", "each", "--quiet", "--jobs", "2",
                    "--items", "list", "--output", "out", "--", "/bin/echo"],
        "parallel": ["parallel", "--jobs", "2", "--joblog", "log", "--arg-file", "list",
                     "/bin/echo"],
    }
    runs: dict[tuple[str, int], list[tuple[float, float]]] = {}
    plan = [(name, arguments.items) for name in commands] * arguments.rounds
    for name, items in [*plan, ("kontiki", arguments.items * 10)]:
        runs.setdefault((name, items), []).append(measure(commands[name], items))
    for (name, items), figures in runs.items():
        per_item, peak = map(statistics.median, zip(*figures))
        print(f"{name:9} {items:7} items {per_item:6.2f} ms per item {peak:5.0f} MiB")


if __name__ == "__main__":
    main()
