#!/usr/bin/env python3
"""Compares the CPU time of `kontiki mr run sum --by` with DuckDB's and Polars', on two threads.

The tables are generated order lines, in the forms that people save them in. Rounds are interleaved,
Python's start is subtracted, and every group's sum must equal DuckDB's exact one.

Needs: cargo build --release; a Python with the packages duckdb and polars.
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

import runner

ORDERS = """
    select n // 4 as id, hash(n, {seed}, 1) % 60000 as part, hash(n // 7, {seed}) % 4 as supplier,
        hash(n, {seed}, 2) % 50 + 1 as quantity,
        (hash(n, {seed}, 3) % 10000000 / 100)::decimal(12, 2) as price,
        date '2020-01-01' + (hash(n, {seed}, 4) % 2000)::int as shipped,
        ['air', 'mail', 'rail', 'ship', 'truck'][(hash(n, {seed}, 5) % 5)::int + 1] as mode,
        'note ' || left(md5(concat(n, {seed})), 8 + n % 20) || if(n % 3, '', ', urgent') as comment
    from range({rows}) numbers(n)
"""
DUCKDB = """
import duckdb, sys
database = duckdb.connect(config={"threads": 2})
print(database.execute("set enable_progress_bar = false;" + sys.argv[1]).fetchall()[0][0])
"""
POLARS = """
import polars, sys
for file, by in zip(sys.argv[1::2], sys.argv[2::2]):
    rows = polars.scan_ndjson(file) if "json" in file else polars.scan_csv(file)
    rows.group_by(by.split(",")).agg(polars.sum("price")).sort(by.split(",")).sink_csv("polars.csv")
"""


class Job(NamedTuple):
    name: str
    file: str
    by: str
    columns: str = "*"
    options: str = "format csv"
    # The number of rows, relative to `--rows`.
    share: float = 1


JOBS = [
    Job("CSV, 5 groups", "plain.csv", "mode"),
    Job("CSV, 240,000 groups", "plain.csv", "part,supplier"),
    Job("CSV, a group per row", "plain.csv", "comment"),
    Job("gzipped CSV", "plain.csv.gz", "mode"),
    Job("JSON Lines, 5 groups", "plain.jsonl", "mode", options="format json", share=0.5),
    Job("JSON Lines, 60,000 groups", "plain.jsonl", "part", options="format json", share=0.5),
    Job("CSV, all cells quoted", "quoted.csv", "mode", options="force_quote *"),
    Job("CSV, two columns", "narrow.csv", "mode", "mode, quantity as price", share=4),
    Job("CSV, 17 digits", "floats.csv", "mode", "* replace (price / 7 as price)"),
    Job("CSV, 500 groups, not ASCII", "utf8.csv", "city", "*, 'Zürich 東京 ' || part%500 as city"),
    Job(
        "CSV, quotes and line breaks in cells",
        "escapes.csv",
        "mode",
        """*, 'a "b"' || if(part % 4, '', chr(10)) || ' c' as remark""",
    ),
]
SYSTEMS = ["Kontiki", "DuckDB", "Polars"]


def cpu_seconds(command: list[str]) -> float:
    environment = os.environ | {"POLARS_MAX_THREADS": "2"}
    process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        raise SystemExit(f"{command[0]} failed")
    return usage.ru_utime + usage.ru_stime


def differences(job: Job) -> str:
    """Returns a query for the number of groups on which Kontiki's output and DuckDB disagree."""
    rows = f"read_csv('{job.file}', all_varchar = true)"
    if "json" in job.file:
        rows = f"read_json('{job.file}', columns = {{{job.by}: 'varchar', price: 'varchar'}})"
    exact = f"select {job.by}, sum(price::decimal(38, 24)) from {rows} group by all"
    names = [*job.by.split(","), "price"]
    output = f"read_csv('out/mr-out-*', header = false, all_varchar = true, names = {names})"
    ours = f"select {job.by}, price::decimal(38, 24) from {output}"
    return f"select count(*) from (({exact} except all {ours}) union all ({ours} except {exact}))"


def main() -> None:
    parser = runner.parser(__doc__, servers=False)
    parser.add_argument("--python", default=sys.executable, help="a Python that has both peers")
    parser.add_argument("--rows", type=int, default=3_000_000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    kontiki, python = os.path.abspath(arguments.kontiki), os.path.abspath(arguments.python)
    duckdb, polars = [python, "-c", DUCKDB], [python, "-c", POLARS]

    def measure(job: Job, system: str) -> float:
        if system == "DuckDB":
            sums = f"select {job.by}, sum(price) from '{job.file}' group by all order by all"
            seconds = cpu_seconds([*duckdb, f"copy ({sums}) to 'duckdb.csv'"])
            return seconds - cpu_seconds([*duckdb, "select 1"])
        if system == "Polars":
            return cpu_seconds([*polars, job.file, job.by]) - cpu_seconds(polars)
        shutil.rmtree("out", ignore_errors=True)
        flags = runner.options(by=job.by, of="price", input=job.file, output="out", workers=2)
        return cpu_seconds([kontiki, "mr", "run", "sum", "--quiet", *flags])

    print(f"| CPU seconds | {' | '.join(SYSTEMS)} | ratio to the faster peer |")
    print("|---|---:|---:|---:|---:|")
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        for job in JOBS:
            if not Path(job.file).exists():
                orders = ORDERS.format(seed=arguments.seed, rows=int(arguments.rows * job.share))
                table = f"select {job.columns} from ({orders})"
                runner.output(*duckdb, f"copy ({table}) to '{job.file}' ({job.options})")
            samples: dict[str, list[float]] = {system: [] for system in SYSTEMS}
            for turn in range(arguments.rounds):
                for system in runner.rotated(SYSTEMS, turn):
                    samples[system].append(measure(job, system))
            if int(runner.output(*duckdb, differences(job))):
                raise SystemExit(f"{job.name}: the sums differ from DuckDB's")
            ours, *peers = (statistics.median(samples[system]) for system in SYSTEMS)
            figures = " | ".join(f"{it:.2f}" for it in (ours, *peers, ours / min(peers)))
            print(f"| {job.name} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
