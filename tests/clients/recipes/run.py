"""Runs the code blocks of docs/guide/recipes.md under load, and kills the leader meanwhile.

Usage: run.py KONTIKI [CHECK...]
"""

import contextlib
import faulthandler
import itertools
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import types
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import grpc
import redis

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/guide/recipes.md").read_text(encoding="utf-8")
HOST = "127.0.0.1"
PASSWORD = "password-of-the-recipes"
# These limits only catch hangs.
WAIT_SECONDS = 90
RUN_SECONDS = 600


def blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def module(sources):
    result = types.ModuleType("recipes")
    exec(compile("\n".join(sources), "recipes.md", "exec"), result.__dict__)
    return result


*REDIS_BLOCKS, NATIVE_BLOCK = blocks("python")
recipes = module(REDIS_BLOCKS)


def until(condition, probe):
    """Polls `probe` until it returns a true value, and returns that."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not (value := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {condition}"
        time.sleep(0.02)
    return value


@contextlib.contextmanager
def raises(kind, text):
    try:
        yield
    except kind as error:
        assert text in str(error), error
    else:
        raise AssertionError(f"no {kind.__name__} with {text!r}")


@contextlib.contextmanager
def running(command, **options):
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()


class RepeatingClient(redis.Redis):
    """A client that discards the first reply to each command, and sends the command again."""

    def execute_command(self, *args, **options):
        super().execute_command(*args, **options)
        return super().execute_command(*args, **options)


@dataclass
class Node:
    pid: int
    resp: int
    grpc: int
    http: int
    command: list[str]

    def is_ready(self):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{HOST}:{self.http}/readyz", timeout=5):
                return True
        except OSError:
            return False


class Cluster:
    """Three nodes with a password, and the page's HAProxy. All end with `stack`."""

    def __init__(self, stack, binary):
        self.stack = stack
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.nodes = self.start_nodes(binary)
        self.await_ready()
        self.proxy_port = self.start_proxy()
        self.store = recipes.connect([(HOST, node.resp) for node in self.nodes], PASSWORD)

    def start_nodes(self, binary):
        config, log = self.dir / "kontiki.toml", self.dir / "up.log"
        config.write_text(f'requirepass = "{PASSWORD}"\n')
        command = [binary, "up", "--base-port", "0", "--memory", "64MiB", "--groups", "1"]
        command += ["--dir", self.dir / "data", "--config", config]
        with log.open("w") as output:
            up = self.stack.enter_context(running(command, stdout=output))
        until("the cluster", lambda: "ready:" in log.read_text() or up.poll() is not None)
        assert up.poll() is None, log.read_text()
        nodes = []
        line = r"pid (\d+) +resp \S+:(\d+) +grpc \S+:(\d+) +http \S+:(\d+)"
        for pid, *ports in re.findall(line, log.read_text()):
            command = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
            # A restarted node is a child of this process, and exits with it.
            command[command.index("--parent") + 1] = str(os.getpid())
            nodes.append(Node(int(pid), *map(int, ports), command))
        return nodes

    def start_proxy(self):
        (config,) = blocks("haproxy")
        for number, node in enumerate(self.nodes, 1):
            address = f"{HOST}:{node.resp} port {node.http}"
            config = config.replace(f"node{number}:7001 port 7201", address)
        # HAProxy inherits the socket, so no other process can take its port.
        with socket.create_server((HOST, 0)) as listener:
            config = config.replace("bind :6379", f"bind fd@{listener.fileno()}")
            assert ":7001" not in config and ":6379" not in config, config
            path = self.dir / "haproxy.cfg"
            path.write_text(config)
            command = ["haproxy", "-db", "-n", "200", "-f", path]
            self.stack.enter_context(running(command, pass_fds=[listener.fileno()]))
            return listener.getsockname()[1]

    def proxied(self, kind=redis.Redis, **options):
        """Returns a client of HAProxy, with redis-py's default retries."""
        options |= {"password": PASSWORD, "decode_responses": True}
        return kind(HOST, self.proxy_port, **options)

    def clients(self):
        """Returns clients of Sentinel and of HAProxy, one of which repeats every command."""
        return [self.store, self.store, self.proxied(), self.proxied(RepeatingClient)]

    def await_ready(self):
        until("ready nodes", lambda: all(node.is_ready() for node in self.nodes))

    def leader(self):
        def probe():
            return recipes.retry(self.store.info).get("kontiki_leader_node")

        return self.nodes[until("a leader", probe) - 1]

    def master(self):
        """Returns the node that Sentinel clients use."""
        _, port = recipes.retry(self.store.connection_pool.get_master_address)
        return next(node for node in self.nodes if node.resp == port)

    def crash(self, node, load):
        """Kills a node, and restarts it once every client has made progress without it."""
        load.await_progress()
        os.kill(node.pid, signal.SIGKILL)
        load.await_progress()
        node.pid = self.stack.enter_context(running(node.command)).pid
        self.await_ready()

    def fail_over(self, load):
        """Kills the leader, and then the Sentinel master, so that its clients lose replies."""
        self.crash(self.leader(), load)
        self.crash(self.master(), load)


class Load:
    """Threads that each repeat one step, and record its results."""

    def __init__(self, steps, pause=0.002):
        self.stop, self.pause = threading.Event(), pause
        self.results = [[] for _ in steps]
        self.pool = ThreadPoolExecutor(len(steps))
        pairs = zip(steps, self.results, strict=True)
        self.futures = [self.pool.submit(self.repeat, *pair) for pair in pairs]

    def repeat(self, step, results):
        while not self.stop.wait(self.pause):
            results.append(step())

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop.set()
        for future in self.futures:
            future.result(WAIT_SECONDS)
        self.pool.shutdown()

    def await_progress(self):
        targets = [(results, len(results) + 5) for results in self.results]

        def probe():
            for future in filter(lambda future: future.done(), self.futures):
                future.result()
            return all(len(results) >= target for results, target in targets)

        until("progress of all clients", probe)

    def all_results(self):
        return list(itertools.chain(*self.results))


def duplicates(cluster, key, load):
    """Returns by how much a counter exceeds the calls that incremented it."""
    return int(recipes.retry(lambda: cluster.store.get(key))) - len(load.all_results())


def assert_counted_once(cluster, key, load):
    assert (excess := duplicates(cluster, key, load)) == 0, f"{excess} duplicates"
    replies = sorted(load.all_results())
    assert replies == list(range(1, len(replies) + 1)), "a reply is repeated or missing"


def check_control(cluster):
    """A plain INCR must count twice, or the other checks' kills prove nothing."""
    store = cluster.proxied()

    def increment():
        # A failed call counts too, so only the library's own retries can cause an excess.
        with contextlib.suppress(redis.RedisError):
            store.incr(key)

    for kills in range(1, 21):
        key = f"control:{kills}"
        with Load([increment] * 12, pause=0) as load:
            cluster.crash(cluster.leader(), load)
        if (excess := duplicates(cluster, key, load)) > 0:
            return f"{excess} duplicates of a plain INCR at kill {kills}"
    raise AssertionError("no kill caused a duplicate")


def check_safe_retries(cluster):
    stores = [cluster.store, cluster.proxied()] * 6
    steps = [lambda store=store: recipes.once(store, "INCR", "counter") for store in stores]
    first = recipes.once(cluster.store, "INCRBY", "balance", 10, request_id="order-1")
    with Load(steps, pause=0) as load:
        for _ in range(2):
            cluster.fail_over(load)
    assert_counted_once(cluster, "counter", load)
    again = recipes.once(cluster.store, "INCRBY", "balance", 10, request_id="order-1")
    assert first == again == 10, (first, again)

    # A retry returns each type of reply unchanged.
    for command, key, args, expected in [
        ("SET", "text", ["a"], "OK"),
        ("LPOP", "list", [], None),
        ("RPUSH", "list", ["a", "b", "c"], 3),
        ("LPOP", "list", [2], ["a", "b"]),
        ("INCRBY", "large", [2**53], 2**53),
    ]:
        for _ in range(2):
            reply = recipes.once(cluster.store, command, key, *args, request_id=f"{command}{args}")
            assert reply == expected, (command, reply)
    return f"{len(load.all_results())} increments, no duplicate"


def check_lock(cluster):
    store = cluster.store
    # A holder that outlives its lease can neither write nor release its successor's lock.
    paused, successor = recipes.Lock(store, "lock", 200), recipes.Lock(store, "lock", 30_000)
    stale = paused.acquire()
    token = until("the lease to expire", successor.acquire)
    assert token > stale and successor.acquire() == token
    with raises(redis.ResponseError, "STALE"):
        paused.write(stale, "RPUSH", "tokens", stale)
    paused.release()
    assert paused.acquire() is None
    successor.release()

    def contend(lock):
        token = lock.acquire()
        if token is not None:
            lock.write(token, "RPUSH", "tokens", token)
            lock.release()
        return token

    def count():
        return recipes.retry(lambda: store.llen("tokens"))

    # The lease outlasts a failover, so any STALE is a failure of mutual exclusion.
    locks = [recipes.Lock(client, "lock", 30_000) for client in cluster.clients()]
    with Load([lambda lock=lock: contend(lock) for lock in locks]) as load:
        cluster.fail_over(load)
        before = count()
        until("an acquisition after the failover", lambda: count() > before)
    written = [int(token) for token in recipes.retry(lambda: store.lrange("tokens", 0, -1))]
    assert all(a < b for a, b in itertools.pairwise([token, *written])), written
    assert written == sorted(filter(None, load.all_results()))
    return f"{len(written)} acquisitions, with increasing tokens"


def check_election(cluster):
    store, stop, stall = cluster.store, threading.Event(), threading.Event()
    accepted, stalled = [], []

    def run(candidate):
        lock = recipes.Lock(store, "election", 1000)

        def lead(term):
            if stall.is_set():
                stall.clear()
                until("a successor", lambda: accepted[-1][0] > term or stop.is_set())
                stalled.append(term)
            lock.write(term, "RPUSH", "decisions", f"{term} {candidate}")
            accepted.append((term, candidate))

        recipes.campaign(lock, lead, stop)

    def await_decision():
        before = len(accepted)
        until("a decision", lambda: len(accepted) > before)

    with ThreadPoolExecutor() as pool, Load([lambda: recipes.once(store, "INCR", "load")]) as load:
        candidates = [pool.submit(run, candidate) for candidate in range(3)]
        try:
            await_decision()
            # The elected leader stalls across the failover, and then writes in its old term.
            stall.set()
            cluster.fail_over(load)
            until("the stalled leader", lambda: stalled)
            await_decision()
        finally:
            stop.set()
            for candidate in candidates:
                candidate.result(WAIT_SECONDS)
    log = recipes.retry(lambda: store.lrange("decisions", 0, -1))
    log = [tuple(map(int, entry.split())) for entry in log]
    terms = [term for term, _ in log]
    assert terms == sorted(terms), f"a deposed leader's write was accepted: {log}"
    assert len(set(log)) == len(set(terms)) > 1, f"a term has two leaders: {log}"
    assert log == sorted(accepted)
    return f"{len(log)} decisions in {len(set(terms))} terms, one leader each"


def check_discovery(cluster):
    store, proxied, live = cluster.store, cluster.proxied(), {"a:80", "b:80"}
    for address in [*live, "stopped:80"]:
        recipes.register(store, "api", address)
    recipes.deregister(store, "api", "stopped:80")
    recipes.register(store, "api", "crashed:80", 2000)
    steps = [lambda address=address: recipes.register(store, "api", address) for address in live]
    with Load([*steps, lambda: recipes.discover(proxied, "api")], pause=0.02) as load:
        cluster.fail_over(load)
        until("the crashed instance to expire", lambda: load.results[-1][-1] == live)
    # Live instances are always listed, and an expired one never returns.
    lists = [found for found, _ in itertools.groupby(load.results[-1])]
    assert lists in ([live | {"crashed:80"}, live], [live]), lists
    return f"{len(load.results[-1])} lookups, all complete"


def check_watch(cluster):
    store, numbers = cluster.store, itertools.count()

    def write(client):
        number = next(numbers)
        recipes.put(client, "config", f"field{number % 7}", str(number))
        return number

    def follow():
        revision, fields = recipes.snapshot(store, "config")
        started.set()
        start, values = revision, []
        for _, change in recipes.watch(store, "config", revision):
            fields |= change
            if "end" in change:
                return start, values, fields
            values += map(int, change.values())

    assert recipes.snapshot(store, "config") == (0, {})
    started = threading.Event()
    steps = [lambda client=client: write(client) for client in cluster.clients()]
    with ThreadPoolExecutor() as pool:
        try:
            with Load(steps, pause=0.02) as load:
                load.await_progress()
                watcher = pool.submit(follow)
                assert started.wait(WAIT_SECONDS), watcher.result(0)
                cluster.fail_over(load)
        finally:
            recipes.put(store, "config", "end", "")
        start, values, fields = watcher.result(WAIT_SECONDS)
    written = load.all_results()
    assert recipes.snapshot(store, "config") == (len(written) + 1, fields)
    earlier = itertools.islice(recipes.watch(store, "config", 0), start)
    seen = [int(value) for _, change in earlier for value in change.values()] + values
    assert sorted(seen) == sorted(written), "a change is missing or repeated"
    for own in load.results:
        assert list(filter(set(own).__contains__, seen)) == own, "changes are out of order"

    recipes.retry(lambda: store.xtrim("{config}:changes", 1, approximate=False))
    with raises(LookupError, "trimmed"):
        next(recipes.watch(store, "config", 0))
    return f"{len(values)} changes after the snapshot, each once and in order"


def check_native(cluster):
    (shell,) = blocks("sh")
    _, *protoc = shlex.split(shell.splitlines()[-1])
    (cluster.dir / "crates").symlink_to(ROOT / "crates")
    subprocess.run([sys.executable, *protoc], cwd=cluster.dir, check=True, timeout=WAIT_SECONDS)
    sys.path.insert(0, str(cluster.dir))
    os.environ["no_grpc_proxy"] = HOST
    native = module([NATIVE_BLOCK])

    # The clients start at the leader, so that its death loses their replies.
    leader = cluster.leader()
    nodes = sorted(cluster.nodes, key=lambda node: node is not leader)
    addresses = [f"{HOST}:{node.grpc}" for node in nodes]
    with raises(grpc.RpcError, "wrong credentials"):
        native.NativeClient(addresses, "wrong").get(b"native")
    clients = [native.NativeClient(addresses, PASSWORD) for _ in range(8)]
    assert clients[0].get(b"native") is None
    with Load([lambda client=client: client.append(b"native", b"x") for client in clients]) as load:
        for _ in range(2):
            cluster.crash(cluster.leader(), load)
    lengths = sorted(load.all_results())
    assert lengths == list(range(1, len(lengths) + 1)), "an append is repeated or missing"
    assert clients[0].get(b"native") == b"x" * len(lengths)
    return f"{len(lengths)} appends, no duplicate"


def check_haproxy(cluster):
    # Without a timeout, only HAProxy can free the clients of a hung node.
    stores = [cluster.proxied(socket_timeout=None) for _ in range(9)]
    steps = [lambda store=store: recipes.once(store, "INCR", "proxied") for store in stores]

    def is_spread():
        for store in stores:
            store.connection_pool.disconnect()
        return len({recipes.retry(store.info)["tcp_port"] for store in stores}) == 3

    until("connections to all nodes", is_spread)
    with Load(steps, pause=0.02) as load:
        load.await_progress()
        hung = cluster.leader()
        os.kill(hung.pid, signal.SIGSTOP)
        try:
            load.await_progress()
        finally:
            os.kill(hung.pid, signal.SIGCONT)
        cluster.await_ready()
        cluster.crash(cluster.leader(), load)
    assert_counted_once(cluster, "proxied", load)
    return f"{len(load.all_results())} increments through a hung and a killed leader"


def main():
    binary, *selected = sys.argv[1:]
    checks = {name[6:]: check for name, check in globals().items() if name.startswith("check_")}
    # The alarm raises KeyboardInterrupt, which stops the servers as it unwinds.
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.alarm(RUN_SECONDS)
    faulthandler.dump_traceback_later(RUN_SECONDS + 2 * WAIT_SECONDS, exit=True)
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, binary)
        for name in selected or checks:
            print(f"{name}: {checks[name](cluster)}", flush=True)


if __name__ == "__main__":
    main()
