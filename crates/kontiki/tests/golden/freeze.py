"""Fixture generator: freezes the files of a release while it is busy.

Usage: freeze.py BINARY CLUSTER_VERSION [INSPECTOR]

Writes cluster-N.tar.zst and mapreduce-N.tar.zst beside this script. INSPECTOR is the binary whose
`recover-with-loss` looks for unfinished transactions, by default BINARY. Needs Linux, GNU tar, zstd
and redis-cli. docs/internals/testing.md describes the fixtures.
"""

import itertools
import json
import os
import random
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

YEAR_2100 = "4102444800000"
LIBRARY = "#!lua name=frozen\nredis.register_function('one', function() return 1 end)"
FILL = "for i = 1, 600 do redis.call('HSET', KEYS[1], i, string.rep('v', 30)) end"
INCREMENT = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end"

# The first cluster version, a write, and a read of its result. Each runs for every hash tag.
DATA = [
    (1, "SET text{TAG} hello", "GET text{TAG}"),
    (1, f"SET expiring{{TAG}} later PXAT {YEAR_2100}", "PEXPIRETIME expiring{TAG}"),
    (2, "RPUSH list{TAG} a b c", "LRANGE list{TAG} 0 -1"),
    (2, "SADD set{TAG} 1 2 3", "SMEMBERS set{TAG}"),
    (2, "ZADD sorted{TAG} 1.5 a -2 b", "ZRANGE sorted{TAG} 0 -1 WITHSCORES"),
    (2, "XADD stream{TAG} 1-1 field value", "XRANGE stream{TAG} - +"),
    (2, "PFADD distinct{TAG} a b c", "PFCOUNT distinct{TAG}"),
    (2, f'EVAL "{FILL}" 1 large{{TAG}}', "HLEN large{TAG}"),
    (2, "ACL SETUSER user-TAG on >secret ~* +@all", "AUTH user-TAG secret"),
    (2, f'FUNCTION LOAD REPLACE "{LIBRARY}"', "FCALL one 0"),
    (4, f"HSETEX h{{TAG}} PXAT {YEAR_2100} FIELDS 1 f v", "HPEXPIRETIME h{TAG} FIELDS 1 f"),
]

# Hash tags of group 1 (slots 3168 to 3828), group 2 and group 3. Only `s` migrates.
TAGS = [["b", "s", "f"], ["c", "g", "z"], ["a", "d", "e"]]
CLIENTS = 12

# The failpoints at which the migration stops. The releases take turns.
STAGES = ["source-frozen", "source-complete", "source-committed"]

# The journal records absolute paths. This one is valid wherever the fixture is unpacked.
HERE = "/proc/self/cwd"
HOLD = '[ -z "$HOLD" ] || { touch "$HOLD"; sleep 600; }'

# The first cluster version, and a job whose output is named by its last word.
JOBS = [
    (1, "run wc --reduces 2 --input in --output wc"),
    (1, "run top --top 1000 --input in --output top"),
    (1, "run indexer --reduces 2 --input in --output indexer"),
    (1, "run grep --pattern o --reduces 2 --input in --output grep"),
    (1, "run sort --reduces 2 --input in --output sort"),
    (1, "run --mapper cat --reducer cat --reduces 2 --input in --output streaming"),
    (1, "run --mapper cat --reduces 0 --input in --output map-only"),
    (2, "streaming -mapper cat -reducer cat -numReduceTasks 2 -input in -output hadoop"),
    (3, "run count --by 1 --no-header --keep-totals --reduces 2 --input in --output table"),
    (
        3,
        "run --columns 1 --no-header --keep-totals --mapper cat --reducer cat --reduces 2 "
        "--input in --output rows",
    ),
    (3, "run avg --by k --of v --input localized.csv --output localized"),
    (3, "each --input in --output each -- cat"),
]


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


def run(directory: Path, *command: str | Path, check: bool = True) -> str:
    """Runs a program to completion, and returns its stdout and stderr."""
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0 or not check, result
    return result.stdout + result.stderr


@contextmanager
def spawn(directory: Path, *command: str | Path, **env: str) -> Iterator[subprocess.Popen[str]]:
    """Runs a program in the background, and finally kills its process group."""
    process = subprocess.Popen(
        command,
        cwd=directory,
        env=os.environ | {"PWD": HERE} | env,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@contextmanager
def cluster(binary: Path, version: int, directory: Path) -> Iterator[list[dict[str, str]]]:
    """Runs three nodes, yields their rows of the table of `up`, and finally kills them."""
    # The nodes store each other's addresses. No test listens on these ports.
    port = str(6400 + 4 * version)
    command = ["up", "--dir", "store", "--groups", "3", "--base-port", port, "--log-level", "error"]
    sizes = {"KONTIKI_SEGMENT_BYTES": "1MiB", "KONTIKI_ENTRY_BYTES_MAX": "512KiB"}
    with spawn(directory, binary, *command, **sizes, KONTIKI_MOVE_STOPS=".") as up:
        assert up.stdout
        lines = itertools.takewhile(lambda line: not line.startswith("ready"), up.stdout)
        rows = [line.split() for line in lines if line.startswith("node")]
        nodes = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
        try:
            yield nodes
        finally:
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for node in nodes:
                    os.kill(int(node["pid"]), number)


def call(node: dict[str, str], command: list[str]) -> str:
    """Returns the reply to a command, with one line per element."""
    return run(Path(), "redis-cli", "-e", "-u", f"redis://{node['resp']}", *command).strip()


def count_up(node: dict[str, str], keys: list[str], style: int) -> int:
    """Increments all keys atomically until a request fails. Returns the acknowledged count."""
    host, port = node["resp"].split(":")
    with socket.create_connection((host, int(port))) as connection:
        replies = connection.makefile("rb")
        for count in itertools.count():
            request, reply = [
                ("MSET " + " ".join(f"{key} {count + 1}" for key in keys), ["+OK"]),
                (f'EVAL "{INCREMENT}" {len(keys)} ' + " ".join(keys), ["$-1"]),
                (
                    "\r\n".join(["MULTI", *(f"INCR {key}" for key in keys), "EXEC"]),
                    ["+OK", *["+QUEUED"] * len(keys), f"*{len(keys)}"]
                    + [f":{count + 1}"] * len(keys),
                ),
            ][style]
            # Otherwise, all clients' transactions would be in the same phase.
            time.sleep(random.random() / 20)
            try:
                connection.sendall(f"{request}\r\n".encode())
                if any(replies.readline().decode().strip() != line for line in reply):
                    break
            except OSError:
                break
    return count


def write_data(node: dict[str, str], version: int, tags: list[str]) -> list[tuple[list[str], str]]:
    """Writes `DATA`, and returns each read with its reply."""
    reads = []
    for tag, (since, *commands) in itertools.product(tags, DATA):
        if version >= since:
            write, read = (shlex.split(it.replace("TAG", tag)) for it in commands)
            call(node, write)
            reads.append((read, call(node, read)))
    return reads


def freeze_cluster(binary: Path, version: int, directory: Path) -> None:
    """Kills a cluster under cross-group transactions, in the middle of a migration."""

    def manage(*arguments: str) -> str:
        return run(directory, binary, *arguments, "--addr", nodes[0]["grpc"], "--timeout", "100")

    with cluster(binary, version, directory) as nodes:
        # New groups start at cluster version 1, and then upgrade.
        time.sleep(3)
        reads = write_data(nodes[0], version, [tags[0] for tags in TAGS])
        # A group flushes its tables soon after it has deleted the keys of migrated slots.
        manage("cluster", "move", "--slots", "15360-15615", "--to", "2")
        until(lambda: list(directory.glob("store/node-1/state/g3.*/current")))
        time.sleep(2)
    with ThreadPoolExecutor(CLIENTS) as pool, cluster(binary, version, directory) as nodes:
        reads += write_data(nodes[1], version, [tags[1] for tags in TAGS])
        manage("backup", "store.backup")
        counters = []
        for client in range(CLIENTS):
            # Transactions span two or three groups. Version 1 has none.
            groups = [TAGS[(client + at) % 3] for at in range(2 + client % 2)]
            keys = [f"count:{client}{{{tags[client // 4]}}}" for tags in groups]
            keys = keys if version > 1 else keys[:1]
            style = client // 3 % 3 if version > 1 else 0
            counters.append((keys, pool.submit(count_up, nodes[client % 3], keys, style)))
        time.sleep(1)
        (directory / STAGES[version % len(STAGES)]).touch()
        manage("cluster", "move", "--slots", "3584-4095", "--to", "2", "--no-wait")
        until(lambda: list(directory.glob("source-*.[123]")))
        # Stall the transactions that need node 3, for less than an election timeout.
        os.kill(int(nodes[2]["pid"]), signal.SIGSTOP)
        time.sleep(0.1)
    expected = {
        "reads": [{"command": command, "reply": reply} for command, reply in reads],
        "counters": [{"keys": keys, "acknowledged": it.result()} for keys, it in counters],
    }
    (directory / "expected.json").write_text(json.dumps(expected))


def has_unfinished_transactions(inspector: Path, directory: Path) -> bool:
    """Returns whether a majority has prepared transactions, both committed and undecided."""
    with tempfile.TemporaryDirectory() as scratch:
        accept = "--i-accept-that-acknowledged-writes-may-be-lost"
        reports = [
            run(Path(scratch), inspector, "recover-with-loss", node.name, "--from", node, accept)
            for node in directory.glob("store/node-[12]")
        ]
    print(*reports, sep="\n")
    return all("rolled forward" in it and "rolls back a transaction" in it for it in reports)


def freeze_journal(binary: Path, directory: Path, name: str, job: list[str]) -> None:
    """Kills a coordinator, its worker and the driver once a task of `job` has run `HOLD`."""
    mr = (binary, "mr")
    listen = ("--dir", f"{name}-journal", "--listen", "127.0.0.1:0")
    with spawn(directory, *mr, "coordinator", *listen) as coordinator:
        assert coordinator.stdout
        url = ("--coordinator", "http://" + coordinator.stdout.readline().split("grpc ")[1].strip())
        worker = ("worker", "--dir", f"{name}-worker", *url)
        held = directory / "held"
        with (
            spawn(directory, *mr, *worker, HOLD=str(held), KONTIKI_LOG_LEVEL="error"),
            spawn(directory, *mr, job[0], *url, "--output", f"{HERE}/{name}", *job[1:]),
        ):
            until(held.exists)
            time.sleep(2)
            # Otherwise, it would journal the loss of the worker.
            coordinator.send_signal(signal.SIGSTOP)
        held.unlink()


def freeze_mapreduce(binary: Path, version: int, directory: Path) -> None:
    """Leaves finished outputs, partial outputs, and the journals of running jobs."""
    (directory / "in").mkdir()
    (directory / "localized.csv").write_text("k;v\n1,250;1\n1,250;1,25\n")
    for number, words in enumerate(["oslo köln Total oslo", "total word count", "NA sum oslo"]):
        file = directory / f"in/{number}"
        file.write_text("".join(f"{word},n{number}\n" for word in words.split()))
        # `mr each` records modification times, and an archive keeps only whole seconds.
        os.utime(file, (1e9, 1e9))
    for since, job in JOBS:
        if version >= since:
            run(directory, binary, "mr", *job.split())

    mapper = f"sed /^NA/q1 || {{ {HOLD}; }}"
    killed = ["run", "--mapper", mapper, "--workers", "1", "--reduces", "0", "--input", "in"]
    with spawn(directory, binary, "mr", *killed, "--output", "killed", HOLD=f"{directory}/held"):
        until((directory / "held").exists)
    (directory / "held").unlink()
    reducer = f'[ "$mapreduce_task_partition" = 0 ] || {HOLD}; cat'
    streaming = ["run", "--mapper", "cat", "--reducer", reducer, "--reduces", "3", "--input", "in"]
    freeze_journal(binary, directory, "running", streaming)
    if version >= 3:
        script = '[ -e ok -o "$1" != in/1 ] && cat "$1"'
        each = ["each", "--input", "in", "--output", "each-failed", "--", "sh", "-c", script]
        run(directory, binary, "mr", *each, "sh", "{}", check=False)
        script = f'[ "$2" != 2 ] || {HOLD}; cat "$1"'
        each = ["each", "--input", "in", "--", "sh", "-c", script, "sh", "{}", "{/}"]
        freeze_journal(binary, directory, "each-running", each)


def pack(directory: Path, name: str) -> None:
    """Archives a directory, without ballast and failpoints."""
    archive = Path(__file__).resolve().with_name(f"{name}.tar.zst")
    excluded = [f"--exclude={file}" for file in ("spare-*", "reserve", "startup-space", "source-*")]
    options = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", *excluded]
    run(directory, "tar", "--create", "-I", "zstd -19 --long=24", *options, "--file", archive, ".")


def main() -> None:
    binary, version = Path(sys.argv[1]).resolve(), int(sys.argv[2])
    inspector = Path(sys.argv[3]).resolve() if sys.argv[3:] else binary
    with tempfile.TemporaryDirectory() as scratch:
        freeze_mapreduce(binary, version, Path(scratch))
        pack(Path(scratch), f"mapreduce-{version}")
    for _ in range(40):
        with tempfile.TemporaryDirectory() as scratch:
            freeze_cluster(binary, version, Path(scratch))
            if version == 1 or has_unfinished_transactions(inspector, Path(scratch)):
                return pack(Path(scratch), f"cluster-{version}")
    sys.exit("no kill left unfinished transactions")


if __name__ == "__main__":
    main()
