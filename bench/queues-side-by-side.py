#!/usr/bin/env python3
"""Throughput of BullMQ and Celery on Kontiki and on one Redis (`appendfsync always`), interleaved.

Kontiki has three nodes and one group. The libraries are those of tests/clients/apps.

Needs: cargo build --release; redis-server, node, npm and python3 in PATH.
"""

import statistics

import runner
from runner.load import Queues
from runner.systems import Kontiki, Redis


def main() -> None:
    parser = runner.parser(__doc__)
    parser.add_argument("--jobs", type=int, default=5000, help="jobs per measurement")
    Queues.add_flag(parser)
    with runner.start(parser, "node", "npm") as run:
        queues, jobs = Queues(run), run.arguments.jobs
        programs = ["bullmq.js", "celery_tasks.py"]
        ports = [Kontiki(run, "kontiki").leader(), Redis(run).leader()]
        runs = runner.interleave(
            run.rounds, programs, ports, lambda program, port: queues.rate(program, port, jobs)
        )
    print("| jobs a second | Kontiki | Redis | ratio |\n|---|---:|---:|---:|")
    for program, rates in runs.items():
        kontiki, redis = (statistics.median(rates[port]) for port in ports)
        print(
            f"| {program.split('.')[0]} | {kontiki:,.0f} | {redis:,.0f} | {kontiki / redis:.2f} |"
        )


if __name__ == "__main__":
    main()
