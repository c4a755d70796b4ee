#!/usr/bin/env python3
"""The time that a word count loses to a killed worker, and to a straggler.

One of two workers is killed and restarted at 25%, 50% or 75% of the map tasks. Then one of four
workers is throttled to a tenth of its speed. Costs are relative to undisturbed runs.
"""

import json
import shutil
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import runner
from runner import Json, options, output
from runner.mapreduce import MapReduce

MAPS = 64


class Cluster(MapReduce):
    def count_words(self, kill_at: float = 0, throttle: bool = False) -> Json:
        """Returns a job's report. `kill_at` is a share of the map tasks."""
        out, split = self.directory / "out", (self.run.arguments.text_mib << 20) // MAPS
        flags = options(input=self.run.directory / "text", output=out, split_size=split)
        command = [self.run.kontiki, "mr", "run", "wc", "--json", "--quiet", *self.connect, *flags]
        earlier = {job["job"] for job in self.status()["jobs"]}
        with ThreadPoolExecutor() as pool:
            driver = pool.submit(output, *command)
            while kill_at and not driver.done():
                maps = (job["maps"] for job in self.status()["jobs"] if job["job"] not in earlier)
                if any(tasks["done"] >= kill_at * tasks["total"] > 0 for tasks in maps):
                    self.workers[0].kill()
                    self.workers[0].wait()
                    self.workers[0] = self.start_worker(0)
                    break
                time.sleep(0.01)
            while throttle and not driver.done():
                for number, seconds in ((signal.SIGSTOP, 0.045), (signal.SIGCONT, 0.005)):
                    self.workers[0].send_signal(number)
                    time.sleep(seconds)
        report: Json = json.loads(driver.result())
        shutil.rmtree(out)
        return report


def costs(rounds: list[list[Json]]) -> list[float]:
    """Returns the median slowdown of each later job of a round, relative to the first."""
    jobs = zip(*rounds, strict=True)
    baseline, *others = (statistics.median(run["seconds"] for run in runs) for runs in jobs)
    return [round(seconds / baseline - 1, 2) for seconds in others]


def backup_share(report: Json) -> float:
    maps, reduces = report["maps"], report["reduces"]
    return float(maps["backups"] + reduces["backups"]) / int(maps["total"] + reduces["total"])


def main() -> None:
    parser = runner.parser(__doc__, "mr-slowdown")
    parser.add_argument("--text-mib", type=int, default=1024, help="the size of the input")
    with runner.start(parser) as run:
        flags = options(size=f"{run.arguments.text_mib}MiB", output=run.directory / "text")
        output(run.kontiki, "mr", "gen", "text", *flags)
        job = Cluster(run, 2).count_words
        kills = [[job(kill_at=quarter / 4) for quarter in range(4)] for _ in range(run.rounds)]
        run.close()
        job = Cluster(run, 4).count_words
        stragglers = [[job(), job(throttle=True)] for _ in range(run.rounds)]
        figures = {
            "cost_of_a_kill": costs(kills),
            "cost_of_a_slow_worker": costs(stragglers)[0],
            "share_of_tasks_run_twice": max(backup_share(slow) for _, slow in stragglers),
        }
        run.publish(comparisons=figures)
    print(run.arguments.out.read_text(), end="")


if __name__ == "__main__":
    main()
