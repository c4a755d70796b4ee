#!/usr/bin/env python3
"""The simulator's speed: a store with all faults and with none, and bare Raft cores."""

import re
import statistics
import subprocess

import runner


def measure(run: runner.Run, flags: list[str], **patterns: str) -> dict[str, float]:
    """Runs `kontiki sim`, and returns the median of the number that each pattern captures."""
    command, log = [run.kontiki, "sim", *flags], ""
    for _ in range(run.rounds):
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode != 0:
            raise SystemExit(f"error: {done.stdout}{done.stderr}")
        log += done.stderr
    return {
        name: statistics.median(map(float, re.findall(pattern, log)))
        for name, pattern in patterns.items()
    }


def main() -> None:
    parser = runner.parser(__doc__, "simulator")
    parser.add_argument("--seeds", type=int, default=1000, help="per measurement")
    with runner.start(parser) as run:
        seeds = runner.options(seeds=run.arguments.seeds)
        figures = measure(run, seeds, ms_per_seed=r"(\S+) ms a seed")
        figures |= measure(run, ["--calm", *seeds], store_times_real_time=r"(\S+) x real time")
        figures |= measure(
            run,
            ["--cores"],
            idle_core_hours_per_second=r"idle: .* (\S+) cluster-hours",
            loaded_core_hours_per_second=r"loaded: .* (\S+) cluster-hours",
        )
        run.publish(comparisons=figures)
    print(run.arguments.out.read_text(), end="")


if __name__ == "__main__":
    main()
