#!/usr/bin/env python3
"""`kontiki import` as a ratio to `redis-cli --pipe`, which loads the same keys into the same store.

Each measurement gets a new cluster of three nodes. CPU time covers the nodes and the loader. A
ratio below 1 means that the import is cheaper.

Needs: cargo build --release; redis-server and redis-cli in PATH.
"""

import os
import random
import shutil
import statistics
import subprocess
import time
from pathlib import Path

import runner
from runner import Json, Run
from runner.client import Client
from runner.systems import Kontiki, Redis


def write_commands(path: Path, keys: int, is_mixed: bool) -> None:
    """Writes one command per key, with 100 bytes of data."""
    generator = random.Random(1)
    with open(path, "wb") as file:
        for number in range(keys):
            key, text = f"key:{number}", generator.randbytes(50).hex()
            words = [
                ["SET", key, text],
                ["SET", key, text, "EX", "86400"],
                ["HSET", key, "a", text[:50], "b", text[50:]],
                ["RPUSH", key, text[:50], text[50:]],
                ["ZADD", key, "1", text[:50], "2", text[50:]],
            ][number % 5 if is_mixed else 0]
            bulks = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
            file.write(f"*{len(words)}\r\n{bulks}".encode())


def load(command: list[str], stdin: Path) -> Json:
    """Runs a loader, and returns its duration, CPU time and peak memory."""
    with open(stdin, "rb") as file:
        start = time.monotonic()
        process = subprocess.Popen(command, stdin=file, stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        raise SystemExit(f"error: {command[0]} failed")
    return {
        "seconds": time.monotonic() - start,
        "loader_cpu_seconds": usage.ru_utime + usage.ru_stime,
        "loader_peak_mib": usage.ru_maxrss / 1024,
    }


def pipe(port: int) -> list[str]:
    return ["redis-cli", "-p", str(port), "--pipe"]


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def compare(run: Run, commands: Path, rdb: Path) -> Json:
    def measure(groups: int, loader: str) -> Json:
        store = Kontiki(run, "store", "--groups", str(groups))
        pids, port = store.pids(), store.leader()
        before = sum(map(cpu_seconds, pids))
        importer = [run.kontiki, "import", str(rdb), "--addr", store.admin]
        result = load(importer if loader == "import" else pipe(port), commands)
        # The reads also wait for the followers.
        if any(int(Client(it).call("DBSIZE")) != run.arguments.keys for it in store.ports):
            raise SystemExit(f"error: keys are missing after the {loader}")
        result["cpu_seconds"] = sum(map(cpu_seconds, pids)) - before + result["loader_cpu_seconds"]
        result["node_peak_mib"] = max(map(peak_mib, pids))
        store.stop()
        store.processes.clear()
        shutil.rmtree(store.directory)
        return result

    shapes: Json = {}
    for groups, runs in runner.interleave(run.rounds, [1, 3], ["import", "pipe"], measure).items():
        shape = {
            loader: {key: round(statistics.median(it[key] for it in each), 2) for key in each[0]}
            for loader, each in runs.items()
        }
        shape["ratio"] = {
            key: round(shape["import"][key] / shape["pipe"][key], 2)
            for key in ("seconds", "cpu_seconds")
        }
        print(f"{groups} groups: {shape}")
        shapes[str(groups)] = shape
    return shapes


def main() -> None:
    parser = runner.parser(__doc__, "import-to-pipe")
    parser.add_argument("--keys", type=int, default=1_000_000, help="the number of keys")
    parser.add_argument("--mixed", action="store_true", help="also expiries and small collections")
    with runner.start(parser, "redis-cli") as run:
        commands, rdb = run.directory / "commands", run.directory / "dump.rdb"
        write_commands(commands, run.arguments.keys, run.arguments.mixed)
        redis = Redis(run)
        Client(redis.leader()).call("CONFIG", "SET", "appendonly", "no")
        load(pipe(redis.leader()), commands)
        runner.output("redis-cli", "-p", redis.leader(), "--rdb", rdb)
        redis.stop()
        run.publish(
            setting={name: vars(run.arguments)[name] for name in ("rounds", "keys", "mixed")},
            groups=compare(run, commands, rdb),
        )


if __name__ == "__main__":
    main()
