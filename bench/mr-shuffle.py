#!/usr/bin/env python3
"""The cost of the shuffle on eight workers: with many small buckets, and with churn.

A word count of 1,000 maps and 100 reduces is compared with local threads, by CPU time. Then a sort
runs undisturbed, and again while a worker is replaced in every quarter of that time. The old worker
gets SIGKILL, and the new one has an empty directory. The outputs must equal that of local threads.
"""

import hashlib
import itertools
import json
import os
import shutil
import statistics
from concurrent.futures import ThreadPoolExecutor, wait

import runner
from runner import Json, Run, options, output
from runner.mapreduce import MapReduce
from runner.systems import cpu_seconds, memory_mib

WORKERS = 8
MAPS = 1000
SPLIT_BYTES = 32 << 10


def run_job(run: Run, *flags: str) -> Json:
    files = options(input=run.directory / "in", output=run.directory / "out")
    return dict(json.loads(output(run.kontiki, "mr", "run", "--json", "--quiet", *flags, *files)))


def take_digest(run: Run) -> bytes:
    """Removes the output, and returns its digest."""
    digest = hashlib.sha256()
    for path in sorted((run.directory / "out").glob("mr-out-*")):
        digest.update(path.read_bytes())
    shutil.rmtree(run.directory / "out")
    return digest.digest()


def check_output(run: Run, expected: bytes) -> None:
    if take_digest(run) != expected:
        raise SystemExit("error: the output differs from that of local threads")


def generate(run: Run, kind: str, size: int) -> None:
    shutil.rmtree(run.directory / "in", ignore_errors=True)
    output(run.kontiki, "mr", "gen", kind, *options(size=size, output=run.directory / "in"))
    os.sync()


def count_words(run: Run, cluster: MapReduce) -> Json:
    def spent() -> float:
        times = os.times()
        return times.children_user + times.children_system + sum(map(cpu_seconds, cluster.pids()))

    job = ["wc", *options(reduces=100, split_size=SPLIT_BYTES)]
    start = spent()
    run_job(run, *job)
    middle, expected = spent(), take_digest(run)
    counters = run_job(run, *job, *cluster.connect)["counters"]
    end = spent()
    check_output(run, expected)
    calls = sum(it["sum"] for it in counters if it["name"] == "reduce_shuffle_calls")
    return {
        "local_cpu_seconds": middle - start,
        "cluster_cpu_seconds": end - middle,
        "calls": calls,
    }


def sort(run: Run, cluster: MapReduce, job: list[str], expected: bytes) -> Json:
    undisturbed = run_job(run, *job, *cluster.connect)["seconds"]
    peak_mib = max(memory_mib(worker.pid, "VmHWM") for worker in cluster.workers)
    check_output(run, expected)
    with ThreadPoolExecutor() as pool:
        driver = pool.submit(run_job, run, *job, *cluster.connect)
        for replaced in itertools.count():
            # The first replacement is in the middle of its quarter.
            if wait([driver], undisturbed / (4 if replaced else 8)).done:
                break
            cluster.workers.pop(0).kill()
            cluster.workers.append(cluster.start_worker(len(cluster.processes)))
    report = driver.result()
    check_output(run, expected)
    return {
        "undisturbed_seconds": undisturbed,
        "churn_seconds": report["seconds"],
        "replaced_workers": replaced,
        "repeated_maps": report["maps"]["reruns"],
        "lost_reduces": report["reduces"]["lost"] + report["reduces"]["failed"],
        "worker_peak_mib": peak_mib,
    }


def medians(rounds: list[Json]) -> Json:
    return {name: round(statistics.median(it[name] for it in rounds), 2) for name in rounds[0]}


def main() -> None:
    parser = runner.parser(__doc__, "mr-shuffle")
    parser.add_argument("--sort-mb", type=int, default=5000, help="the size of the sort's input")
    with runner.start(parser) as run:
        cluster = MapReduce(run, WORKERS)
        generate(run, "text", MAPS * SPLIT_BYTES)
        words = medians([count_words(run, cluster) for _ in range(run.rounds)])
        generate(run, "sort", run.arguments.sort_mb * 10**6)
        job = ["sort", "--reduces=32"]
        run_job(run, *job)
        expected = take_digest(run)
        churn = medians([sort(run, cluster, job, expected) for _ in range(run.rounds)])
        ratios = {
            "cpu_time_to_threads": round(
                words["cluster_cpu_seconds"] / words["local_cpu_seconds"], 2
            ),
            "time_with_churn": round(churn["churn_seconds"] / churn["undisturbed_seconds"], 2),
        }
        run.publish(word_count=words, sort=churn, comparisons=ratios)
    print(run.arguments.out.read_text(), end="")


if __name__ == "__main__":
    main()
