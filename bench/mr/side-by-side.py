#!/usr/bin/env python3
"""`kontiki mr run`, with processes and with threads, and programs written for one task each, in one
run, interleaved.

Generates the input (lines sampled from books, 100-byte records and a list of keys),
then runs each task on each system in interleaved rounds and reports the median. Times cover whole
processes, including startup. The input is in the page cache, and all outputs are compared byte for
byte. Writes bench/results/mr.json and prints the table.

Needs: cargo build --release.
DuckDB and Spark are measured where their Python packages are installed (`--python`).
"""

import argparse
import hashlib
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import runner

HERE = Path(__file__).resolve().parent

DUCKDB = r"""
import duckdb, sys
output, *files = sys.argv[1:]
query = duckdb.connect()
query.execute("set threads = 2")
query.execute("set preserve_insertion_order = false")
rows = query.execute(
    "select word, count(*) from (select unnest(regexp_extract_all(line, '[A-Za-z]+')) as word from "
    "read_csv(?, columns={'line': 'varchar'}, delim='\\x01', quote='', escape='', header=false, "
    "auto_detect=false)) group by word", [files]).fetchall()
with open(output, "w") as out:
    out.writelines(sorted(f"{word} {count}\n" for word, count in rows))
"""

SPARK = r"""
import sys
from pyspark.sql import SparkSession, functions as f
output, *files = sys.argv[1:]
spark = (SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false")
         .config("spark.driver.memory", "4g").config("spark.sql.shuffle.partitions", "8")
         .getOrCreate())
spark.sparkContext.setLogLevel("ERROR")
words = spark.read.text(files).select(
    f.explode(f.regexp_extract_all("value", f.lit("([A-Za-z]+)"))).alias("word"))
rows = words.groupBy("word").count().collect()
with open(output, "w") as out:
    out.writelines(sorted(f"{row['word']} {row['count']}\n" for row in rows))
spark.stop()
"""


def usage_of(command):
    """Runs a command under a small parent process, to isolate its resource usage."""
    code = ("import os, resource, subprocess, sys, time\n"
            "start = time.monotonic()\n"
            "done = subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL)\n"
            "used = resource.getrusage(resource.RUSAGE_CHILDREN)\n"
            "print(time.monotonic() - start, used.ru_utime + used.ru_stime, used.ru_maxrss)\n"
            "sys.exit(done.returncode)\n")
    reply = runner.output(sys.executable, "-c", code, *command, timeout=None)
    seconds, cpu, peak = reply.split()[-3:]
    return {"seconds": float(seconds), "cpu_seconds": float(cpu), "peak_mib": float(peak) / 1024}


def write_keys(path: Path, count: int) -> None:
    """Writes `count` distinct words with a common prefix, in a scattered order."""
    letters = bytes.maketrans(b"0123456789", b"abcdefghij")
    with open(path, "wb") as file:
        file.writelines((b"user%08d\n" % (number * 61_803_399 % 10**8)).translate(letters)
                        for number in range(count))


def digest(parts, in_order):
    """Returns the SHA-256 of the outputs, either as is or with lines in byte order."""
    data = b"".join(Path(part).read_bytes() for part in parts)
    if not in_order:
        data = b"".join(sorted(data.splitlines(keepends=True)))
    return hashlib.sha256(data).hexdigest()


def threads(arguments, task, files, output):
    command = [arguments.kontiki, "mr", "run", task, "--quiet", "--workers", 2, "--output", output,
               "--input", *files]
    if task == "grep":
        command += ["--pattern", arguments.pattern]
    if task == "sort":
        command += ["--memory", "64MiB"]
    return command


def kontiki(arguments, task, files, output):
    return [*threads(arguments, task, files, output), "--processes"]


def yardstick(arguments, task, files, output):
    program = arguments.yardstick
    if task == "grep":
        return [program, "grep", arguments.pattern, output, *files]
    if task == "sort":
        return [program, "sort", 64, *files, output]
    return [program, {"wc": "wc", "indexer": "index"}[task], output, *files]


def systems(arguments: argparse.Namespace, cell: str) -> dict[str, Callable[..., list[object]]]:
    """Returns the programs that a row of the table compares."""
    if cell == "keys":
        return {"threads": threads,
                "small-memory": lambda *given: [*threads(*given), "--memory", "32MiB"]}
    found: dict[str, Callable[..., list[object]]] = {"kontiki": kontiki, "threads": threads,
                                                     "yardstick": yardstick}
    if cell == "wc" and "avx512bw" in Path("/proc/cpuinfo").read_text():
        found["avx512"] = lambda _, __, files, output: [
            arguments.yardstick, "wc-avx512", output, *files]
    scripts = {"wc": [("duckdb", DUCKDB), ("spark", SPARK)]}
    for name, code in scripts.get(cell, []) if arguments.python else []:
        module = {"spark": "pyspark"}.get(name, name)
        if subprocess.run([arguments.python, "-c", f"import {module}"],
                          capture_output=True).returncode == 0:
            found[name] = lambda _, __, files, output, code=code: [
                arguments.python, "-c", code, output, *files]
    return found


def run_once(arguments, make, task, files, folder):
    output = folder / "output"
    if output.is_dir():
        shutil.rmtree(output)
    elif output.exists():
        output.unlink()
    figures = usage_of(make(arguments, task, files, output))
    parts = [output]
    if output.is_dir():
        parts = sorted(output.glob("mr-out-*"), key=lambda path: int(path.name.rsplit("-", 1)[1]))
    return figures, digest(parts, task in ("grep", "sort"))


def comparisons(results):
    """Returns ratios to the other systems, and the absolute times that have thresholds."""
    def seconds(cell, name):
        return results.get(cell, {}).get(name, {}).get("seconds")

    found = {}
    for cell in ("wc", "indexer", "sort", "grep"):
        ours, theirs = seconds(cell, "kontiki"), seconds(cell, "yardstick")
        if ours and theirs:
            found[f"{cell}_vs_yardstick"] = round(ours / theirs, 3)
    for other in ("duckdb", "spark"):
        ours, theirs = seconds("wc", "kontiki"), seconds("wc", other)
        if ours and theirs:
            found[f"wc_faster_than_{other}"] = round(theirs / ours, 2)
    for name, cell, system in (("grep_seconds", "grep", "kontiki"),
                               ("small_seconds", "small", "kontiki"),
                               ("small_threads_seconds", "small", "threads")):
        if seconds(cell, system):
            found[name] = seconds(cell, system)
    return found


def main():
    parser = runner.parser(__doc__, servers=False)
    parser.add_argument("--yardstick", help="the baseline, instead of building bench/mr/yardstick")
    parser.add_argument("--books", default=os.environ.get("KONTIKI_BOOKS"),
                        help="a directory of ASCII files, instead of generated text")
    parser.add_argument("--text", default="1GiB", help="size of the text")
    parser.add_argument("--records", type=int, default=10_000_000, help="records to sort")
    parser.add_argument("--pattern", default="Abolitionist")
    parser.add_argument("--tasks", default="wc,indexer,grep,sort,keys,small")
    parser.add_argument("--python", default=os.environ.get("KONTIKI_BENCH_PYTHON"),
                        help="a Python that has DuckDB or Spark")
    parser.add_argument("--directory", "--dir",
                        help="where the data go, instead of a temporary directory")
    parser.add_argument("--results", "--out", type=Path,
                        default=runner.ROOT / "bench/results/mr.json")
    arguments = parser.parse_args()
    folder = Path(arguments.directory or tempfile.mkdtemp(prefix="kontiki-mr-"))
    folder.mkdir(parents=True, exist_ok=True)
    if not arguments.yardstick:
        target = HERE / "yardstick/target"
        flags = runner.options(manifest_path=HERE / "yardstick/Cargo.toml", target_dir=target)
        runner.output("cargo", "build", "--release", *flags)
        arguments.yardstick = str(target / "release/yardstick")
    if not arguments.books:
        arguments.books = folder / "books"
        if not arguments.books.is_dir():
            flags = runner.options(size="3300KiB", files=8, output=arguments.books)
            runner.output(arguments.kontiki, "mr", "gen", "text", *flags)
    books = sorted(str(path) for path in Path(arguments.books).iterdir() if path.is_file())
    text, records = folder / "text", folder / "records"
    generate = [arguments.kontiki, "mr", "gen"]
    if not text.is_dir():
        origin = [word for book in books for word in ("--from", book)]
        flags = runner.options(size=arguments.text, files=8, output=text)
        runner.output(*generate, "text", *flags, *origin, timeout=None)
    if not records.is_dir():
        size = str(arguments.records * 100)
        runner.output(*generate, "sort", "--size", size, "--output", records, timeout=None)
    keys = folder / "keys.txt"
    if not keys.exists():
        write_keys(keys, arguments.records)
    inputs = {"sort": [str(records / "part-0")], "keys": [str(keys)], "small": books}
    large = [str(text / f"part-{number}") for number in range(8)]
    # Warm the page cache.
    for path in [*large, *inputs["sort"], keys]:
        with open(path, "rb") as file:
            while file.read(1 << 24):
                pass
    results, digests = {}, {}
    for turn in range(arguments.rounds):
        for cell in arguments.tasks.split(","):
            task = "wc" if cell in ("small", "keys") else cell
            for name, make in runner.rotated([*systems(arguments, cell).items()], turn):
                # Run the slow systems only once.
                if name in ("duckdb", "spark") and cell == "wc" and turn > 0:
                    continue
                files = inputs.get(cell, large)
                figures, found_digest = run_once(arguments, make, task, files, folder)
                if name == "spark":
                    # Spark's JVM is orphaned, so its resource usage is unknown.
                    figures = {"seconds": figures["seconds"]}
                if digests.setdefault(cell, found_digest) != found_digest:
                    raise SystemExit(f"{cell}: the output of {name} is another one")
                results.setdefault(cell, {}).setdefault(name, []).append(figures)
                print(f"round {turn + 1}: {cell:8} {name:10} {figures['seconds']:7.2f} s",
                      file=sys.stderr)
    report = runner.header() | {
        "setting": {"rounds": arguments.rounds, "text": arguments.text,
                    "records": arguments.records, "workers": 2},
        "results": {cell: {name: {
            "runs": len(runs),
            **{key: round(statistics.median(run[key] for run in runs), 3) for key in runs[0]},
        } for name, runs in systems_found.items()} for cell, systems_found in results.items()},
        "digests": digests,
    }
    report["comparisons"] = comparisons(report["results"])
    runner.write_json(arguments.results, report)
    for cell, found in report["results"].items():
        for name, figures in found.items():
            cpu, peak = (figures.get(key, float("nan")) for key in ("cpu_seconds", "peak_mib"))
            print(f"{cell:8} {name:10} {figures['seconds']:8.3f} s {cpu:8.2f} CPU s "
                  f"{peak:8.0f} MiB ({figures['runs']} runs)")
    if not arguments.directory:
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
