"""The benchmark runner: common flags, cleanup, interleaved rounds and result files."""

import argparse
import contextlib
import datetime
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
Json = dict[str, Any]
C = TypeVar("C")
S = TypeVar("S")
T = TypeVar("T")


def parser(doc: str, results: str | None = None, servers: bool = True) -> argparse.ArgumentParser:
    """Returns a parser with the common flags. `results` names a file in bench/results."""
    flags = argparse.ArgumentParser(
        description=doc, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    flags.add_argument("--kontiki", default=str(ROOT / "target/release/kontiki"), help="the binary")
    flags.add_argument("--rounds", type=int, default=3, help="repetitions of each measurement")
    if servers:
        flags.add_argument("--dir", type=Path, default=ROOT / "target", help="on the disk to test")
    if results:
        default = ROOT / f"bench/results/{results}.json"
        flags.add_argument("--out", type=Path, default=default, help="the result file")
    return flags


class Run(contextlib.ExitStack):
    """One run of a benchmark, which owns the servers and their data directory."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        super().__init__()
        self.arguments = arguments
        self.kontiki: str = arguments.kontiki
        self.rounds: int = arguments.rounds
        self.directory: Path = arguments.dir / f"kontiki-bench-{Path(sys.argv[0]).stem}"
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        self.header = header()
        self.header["machine"]["fdatasync_us"] = fdatasync_us(self.directory)

    def publish(self, **sections: object) -> None:
        write_json(self.arguments.out, self.header | sections)


@contextlib.contextmanager
def start(flags: argparse.ArgumentParser, *programs: str) -> Iterator[Run]:
    """Starts a run that needs `programs`. Always stops its servers; a failure keeps their logs."""
    arguments = flags.parse_args()
    require(arguments.kontiki, *programs)
    # Turn SIGTERM into an exception, so that cleanup runs.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with Run(arguments) as run:
        yield run
    shutil.rmtree(run.directory)


def require(*programs: str) -> None:
    if missing := [program for program in programs if not shutil.which(program)]:
        raise SystemExit(f"error: not installed: {', '.join(missing)}")


class CommandFailed(SystemExit):
    """A child's failure, which ends the benchmark unless it is caught."""


def output(*command: object, timeout: float | None = 900) -> str:
    """Runs a command and returns its stdout."""
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, timeout=timeout)
    if done.returncode != 0:
        raise CommandFailed(f"error: {command[0]}: {(done.stdout + done.stderr)[-2000:]}")
    return done.stdout


def options(**values: object) -> list[str]:
    """Turns `read_share=1` into `--read-share 1`, and `no_fill=True` into `--no-fill`."""
    pairs = (("--" + name.replace("_", "-"), value) for name, value in values.items())
    return [str(word) for pair in pairs for word in pair if word is not True]


def rotated(items: Sequence[T], turn: int) -> list[T]:
    """Returns a round's order. Rotating it spreads background noise evenly over the systems."""
    first = turn % len(items)
    return [*items[first:], *items[:first]]


def interleave(
    rounds: int, cells: Sequence[C], systems: Sequence[S], measure: Callable[[C, S], T | None]
) -> dict[C, dict[S, list[T]]]:
    """Measures each cell on each system once per round. `measure` returns None to skip one."""
    results: dict[C, dict[S, list[T]]] = {cell: {} for cell in cells}
    for turn in range(rounds):
        for cell in cells:
            for system in rotated(systems, turn):
                # Write back the previous measurement's dirty pages.
                os.sync()
                if (result := measure(cell, system)) is not None:
                    results[cell].setdefault(system, []).append(result)
    return results


def header() -> Json:
    """Returns the commit, date and machine of a result file."""

    def git(*words: str) -> str:
        return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True).stdout

    dirty = "-dirty" if git("status", "--porcelain", "--untracked-files=no") else ""
    cpus = Path("/proc/cpuinfo").read_text().splitlines()
    models = (line.split(":", 1)[1].strip() for line in cpus if line.startswith("model name"))
    return {
        "commit": git("rev-parse", "HEAD").strip() + dirty,
        "date": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        "machine": {
            "cpu": next(models, "unknown"),
            "cpus": os.cpu_count(),
            "memory_gib": round(int(Path("/proc/meminfo").read_text().split()[1]) / (1 << 20), 1),
            "kernel": os.uname().release,
        },
    }


def write_json(path: Path, document: Json) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(document, indent=2) + "\n")


def fdatasync_us(directory: Path) -> float:
    """Measures the median fdatasync latency after a 4 KiB write to a preallocated file."""
    path, times = directory / "fdatasync-probe", []
    with open(path, "wb", buffering=0) as file:
        file.write(bytes(4 << 20))
        os.fsync(file.fileno())
        file.seek(0)
        for _ in range(300):
            file.write(os.urandom(4096))
            start = time.perf_counter()
            os.fdatasync(file.fileno())
            times.append((time.perf_counter() - start) * 1e6)
    path.unlink()
    return round(statistics.median(times), 1)
