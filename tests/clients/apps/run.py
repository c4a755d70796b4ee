"""Runs what people have on Redis against a server: queues, locks, caches, limits, sockets.

    python3 run.py --home FOLDER [--jobs N] URL [URL...]   each program does its library's main job
    python3 run.py --home FOLDER --load URL [URL...]       programs go on until the input ends

FOLDER is where the libraries are installed, once. Ends with 0 if all passed, with 1 if one failed, and
with 3 if the libraries cannot be installed.

With several URLs and without --load, a proxy spreads each program's connections over all of them.

While programs go on, nodes may be killed, but not the first: some queues lose a job or seconds with
their connection, whatever the server does.
"""

import argparse
import concurrent.futures
import fcntl
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from forward import Forwarder

HERE = pathlib.Path(__file__).resolve().parent

# The families of commands that Kontiki has, beyond strings.
KONTIKI_HAS = ("hashes", "lists", "pub/sub", "scripts", "sets", "sort", "sorted-sets", "streams")

CANNOT_INSTALL = 3

INSTALL_SECONDS_MAX = 600


class Program:
    def __init__(self, path, needs):
        self.path = HERE / path
        self.name = self.path.stem
        self.python = self.path.suffix == ".py"
        self.families = [need for need in needs if need not in ("load", "moves")]
        self.goes_on = "load" in needs or "moves" in needs
        self.moves = "moves" in needs


def programs():
    lines = (HERE / "programs.txt").read_text().splitlines()
    rows = [line.split() for line in lines if line and not line.startswith("#")]
    return [Program(path, needs) for path, *needs in rows]


def install(home, chosen):
    """Installs for the languages of these programs what is not there yet."""
    home.mkdir(parents=True, exist_ok=True)
    with open(home / "lock", "w") as lock:
        # Others may run with the same folder.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if any(program.python for program in chosen):
            install_once(home / "python", HERE / "python/requirements.txt", pip)
        if any(not program.python for program in chosen):
            install_once(home / "node", HERE / "node/package-lock.json", npm)


def install_once(folder, pinned, commands):
    """What was installed is written down last, so half of it is installed again."""
    done = folder / "installed.txt"
    if done.exists() and done.read_text() == pinned.read_text():
        return
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    begun = time.monotonic()
    for command in commands(folder, pinned):
        subprocess.run(command, cwd=folder, check=True, timeout=INSTALL_SECONDS_MAX)
    done.write_text(pinned.read_text())
    print(f"installed {folder.name} libraries in {time.monotonic() - begun:.0f} s", flush=True)


def pip(folder, pinned):
    yield [sys.executable, "-m", "venv", folder]
    options = ["--quiet", "--disable-pip-version-check", "--no-deps", "--no-compile"]
    yield [folder / "bin/python", "-m", "pip", "install", *options, "--requirement", pinned]


def npm(folder, pinned):
    for name in ("package.json", "package-lock.json"):
        shutil.copy(pinned.parent / name, folder)
    yield ["npm", "ci", "--silent", "--no-audit", "--no-fund", "--ignore-scripts"]


def start(program, home, arguments, said):
    interpreter = home / "python/bin/python" if program.python else "node"
    return subprocess.Popen(
        [interpreter, program.path, *arguments],
        env={**os.environ, "NODE_PATH": str(home / "node/node_modules")},
        stdin=subprocess.PIPE,
        stdout=said,
        stderr=said,
    )


def finish(process, seconds):
    """Ends a process that takes too long. Returns whether it ended well."""
    try:
        return process.wait(seconds) == 0
    except subprocess.TimeoutExpired:
        # It ends its own processes.
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        return False


class Outcome:
    def __init__(self, program, passed, seconds, said):
        self.program = program
        self.passed = passed
        said.seek(0)
        self.lines = said.read().decode(errors="replace").splitlines()
        families = " ".join(program.families) or "strings"
        verdict = "passed" if passed else "FAILED"
        last = self.lines[-1] if passed and self.lines else ""
        print(f"{program.name:24} {verdict} {seconds:5.1f} s  {families:52} {last}", flush=True)


def run(program, options):
    url = Forwarder(options.urls, round_robin=True).url if len(options.urls) > 1 else options.urls[0]
    begun = time.monotonic()
    with tempfile.TemporaryFile() as said:
        process = start(program, options.home, ["--jobs", str(options.jobs), url], said)
        passed = finish(process, options.seconds)
        return Outcome(program, passed, time.monotonic() - begun, said)


def run_all(chosen, options):
    with concurrent.futures.ThreadPoolExecutor(options.at_once) as threads:
        return list(threads.map(lambda program: run(program, options), chosen))


def go_on(chosen, options):
    """Runs all at once. Those that can move to another node begin with different ones."""
    begun, running = time.monotonic(), []
    for place, program in enumerate(chosen):
        first = place % len(options.urls) if program.moves else 0
        forwarder = Forwarder(options.urls[first:] + options.urls[:first])
        said = tempfile.NamedTemporaryFile()
        running.append((program, start(program, options.home, ["--load", "--wait-max", str(options.wait_max), forwarder.url], said), said))
    for _, process, said in running:
        while process.poll() is None and b"begun" not in pathlib.Path(said.name).read_bytes():
            time.sleep(0.05)
    print("begun", flush=True)
    sys.stdin.read()
    for _, process, _ in running:
        process.stdin.close()
    return [
        Outcome(program, finish(process, options.seconds), time.monotonic() - begun, said)
        for program, process, said in running
    ]


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--home", type=pathlib.Path, required=True, help="where libraries are installed")
    parser.add_argument("--jobs", type=int, default=1000, help="how many jobs a queue runs")
    parser.add_argument("--load", action="store_true", help="go on until the input ends")
    parser.add_argument("--only", type=lambda names: tuple(names.split(",")), help="how the programs' names begin, with commas")
    parser.add_argument("--kontiki", action="store_true", help="leave out what needs more than Kontiki has")
    parser.add_argument("--at-once", type=int, default=3, help="how many programs run at the same time")
    parser.add_argument("--seconds", type=float, default=120, help="how long a program may take")
    parser.add_argument("--wait-max", type=float, default=2, help="seconds that nobody waits in a load")
    parser.add_argument("urls", nargs="+", metavar="URL", help="redis://HOST:PORT")
    options = parser.parse_args()
    options.home = options.home.resolve()

    chosen = programs()
    if options.only is not None:
        chosen = [program for program in chosen if program.name.startswith(options.only)]
        if not chosen:
            parser.error("no program has such a name")
    if options.kontiki:
        chosen = [program for program in chosen if set(program.families).issubset(KONTIKI_HAS)]
    if options.load:
        chosen = [program for program in chosen if program.goes_on]

    try:
        install(options.home, chosen)
    except (OSError, subprocess.SubprocessError) as error:
        print(f"cannot install: {error}")
        sys.exit(CANNOT_INSTALL)

    outcomes = (go_on if options.load else run_all)(chosen, options)
    failed = [outcome for outcome in outcomes if not outcome.passed]
    for outcome in failed:
        print(f"\n{outcome.program.name} ended with:")
        print("\n".join(outcome.lines[-20:]))
    print(f"\n{len(outcomes) - len(failed)} of {len(outcomes)} programs passed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
