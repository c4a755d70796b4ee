"""The systems under test, on loopback. Each starts when it is created, and stops with its run."""

import contextlib
import copy
import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path

from . import ROOT, CommandFailed, Json, Run, options, output, require

START_TIMEOUT = 30.0
STOP_TIMEOUT = 10.0

# Maps a system's peer ports to the ports that its nodes dial.
Proxy = Callable[["System", list[int]], list[int]]


def free_ports(count: int, offsets: Sequence[int] = (0,)) -> list[int]:
    """Returns consecutive ports that are currently free, also when shifted by each offset."""
    while True:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            # Stay below the ephemeral port range.
            first = 10000 + probe.getsockname()[1] % 20000
        ports = list(range(first, first + count))
        with contextlib.ExitStack() as held, contextlib.suppress(OSError):
            for port in (port + offset for port in ports for offset in offsets):
                held.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return ports


def address(port: int) -> str:
    return f"127.0.0.1:{port}"


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), timeout=60)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def memory_mib(pid: int, field: str) -> int:
    """Returns a size from the status of a process, such as `VmRSS`."""
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) >> 10


class System:
    """A system's processes and client ports."""

    # Its protocol in `kontiki bench kv`.
    target: str
    ports: list[int]
    version: str
    metrics_ports: Sequence[int] = ()
    # The number of replicas that its clients `WAIT` for after each write.
    wait = 0

    def __init__(self, run: Run, name: str, program: str) -> None:
        require(program)
        self.name = name
        self.directory = run.directory / name
        self.directory.mkdir()
        self.processes: list[subprocess.Popen[bytes]] = []
        run.callback(self.stop)

    def spawn(self, *command: str) -> subprocess.Popen[bytes]:
        with open(self.directory / f"{len(self.processes)}.log", "wb") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.processes.append(process)
        return process

    def wait_until(self, ready: Callable[[], object], interval: float = 0.05) -> None:
        deadline = time.monotonic() + START_TIMEOUT
        errors = OSError, ValueError, LookupError, CommandFailed, subprocess.TimeoutExpired
        while time.monotonic() < deadline:
            with contextlib.suppress(*errors):
                if ready():
                    return
            time.sleep(interval)
        raise SystemExit(f"error: {self.name} did not start; its logs are in {self.directory}")

    def stop(self) -> None:
        for number in (signal.SIGTERM, signal.SIGKILL):
            for process in self.processes:
                # Children can outlive the session leader.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, number)
            deadline = time.monotonic() + STOP_TIMEOUT
            for process in self.processes:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(max(0.0, deadline - time.monotonic()))

    def leader(self) -> int:
        """Returns the leader's client port. Raises LookupError if there is no leader."""
        return self.ports[0]

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]


def start_proxy(round_trip_ms: float, system: System, targets: list[int]) -> list[int]:
    """Starts a delay proxy as a process of `system`. Returns its port for each target."""
    ports = free_ports(len(targets))
    routes = [f"{port}={target}" for port, target in zip(ports, targets, strict=True)]
    system.spawn(sys.executable, f"{ROOT}/bench/delay-proxy.py", str(round_trip_ms / 2), *routes)
    system.wait_until(lambda: connect(ports[-1]))
    return ports


class Redis(System):
    """One Redis that syncs every write."""

    target = "redis"
    nodes = 1
    settings: Sequence[str] = ()

    def __init__(self, run: Run, name: str = "redis", program: str = "redis-server") -> None:
        super().__init__(run, name, program)
        self.version = output(program, "--version").split()[2].removeprefix("v=")
        # The cluster bus listens 10,000 ports higher.
        self.ports = free_ports(self.nodes, (0, 10000))
        durability = options(save="", appendonly="yes", appendfsync="always")
        for port in self.ports:
            directory = self.directory / str(port)
            directory.mkdir()
            own = options(port=port, bind="127.0.0.1", dir=directory)
            self.spawn(program, *own, *durability, *self.settings)
        self.wait_until(lambda: all(map(connect, self.ports)))

    def count(self, text: str, *command: str) -> int:
        """Counts the nodes whose reply contains `text`."""
        replies = (output("redis-cli", "-p", port, *command, timeout=5) for port in self.ports)
        return sum(text in reply for reply in replies)


class ReplicatedRedis(Redis):
    """A Redis primary with two asynchronous replicas, as Sentinel deployments have."""

    nodes = 3
    settings = options(repl_diskless_sync_delay=0)

    def __init__(self, run: Run) -> None:
        super().__init__(run, "redis-replicated")
        for port in self.ports[1:]:
            output("redis-cli", "-p", port, "REPLICAOF", "127.0.0.1", self.leader(), timeout=5)
        self.wait_until(lambda: self.count("master_link_status:up", "INFO", "replication") == 2)


class RedisCluster(Redis):
    """Redis Cluster with three masters and one replica each."""

    target = "redis-cluster"
    nodes = 6
    settings = options(cluster_enabled="yes", cluster_node_timeout=5000)

    def __init__(self, run: Run) -> None:
        super().__init__(run, "redis-cluster")
        create = ["create", *map(address, self.ports), "--cluster-replicas", 1, "--cluster-yes"]
        output("redis-cli", "--cluster", *create, timeout=60)
        self.wait_until(lambda: self.count("cluster_state:ok", "CLUSTER", "INFO") == 6)
        self.wait_until(lambda: self.count("master_link_status:up", "INFO", "replication") == 3)

    def with_wait(self) -> "RedisCluster":
        """Returns the same servers as a system whose clients wait for one replica."""
        waiting = copy.copy(self)
        waiting.name, waiting.wait = f"{self.name}-wait-1", 1
        return waiting


class Etcd(System):
    """Three etcd nodes."""

    target = "etcd"

    def __init__(self, run: Run, name: str = "etcd", proxy: Proxy | None = None) -> None:
        super().__init__(run, name, "etcd")
        self.version = output("etcd", "--version").split()[2]
        self.metrics_ports = self.ports = free_ports(3, (0, 3))
        peers = [port + 3 for port in self.ports]
        urls = [f"http://{address(port)}" for port in (proxy(self, peers) if proxy else peers)]
        for node, port in enumerate(self.ports):
            settings = options(
                name=f"n{node}",
                data_dir=self.directory / f"n{node}",
                listen_client_urls=f"http://{address(port)}",
                advertise_client_urls=f"http://{address(port)}",
                listen_peer_urls=f"http://{address(peers[node])}",
                initial_advertise_peer_urls=urls[node],
                initial_cluster=",".join(f"n{peer}={url}" for peer, url in enumerate(urls)),
            )
            self.spawn("etcd", *settings)
        self.wait_until(self.leader)

    def leader(self) -> int:
        for port in self.ports:
            url = f"http://{address(port)}/v3/maintenance/status"
            with urllib.request.urlopen(url, data=b"{}", timeout=2) as reply:
                status = json.load(reply)
            if status["leader"] == status["header"]["member_id"]:
                return port
        raise LookupError("etcd has no leader")


class Kontiki(System):
    """A Kontiki cluster. It defaults to one Raft group, like etcd.

    With a `proxy`, the nodes start without `kontiki up`. `launcher` precedes each command line.
    """

    target = "kontiki"

    def __init__(
        self,
        run: Run,
        name: str,
        *extra: str,
        nodes: int = 3,
        proxy: Proxy | None = None,
        binary: str | None = None,
        launcher: Sequence[str] = (),
    ) -> None:
        self.binary = binary or run.kontiki
        super().__init__(run, name, self.binary)
        self.version = output(self.binary, "--version").split()[1]
        self.ports = free_ports(nodes, (0, 100, 160, 200))
        self.metrics_ports = [port + 200 for port in self.ports]
        self.admin = address(self.ports[0] + 100)
        if "--groups" not in extra:
            extra += ("--groups", "1")
        if proxy:
            proxied = dict(enumerate(map(address, proxy(self, [p + 100 for p in self.ports])), 1))
            for node, port in enumerate(self.ports, 1):
                own = options(id=node, dir=self.directory / f"node-{node}", listen=address(port))
                own += options(advertise_grpc=proxied[node])
                peers = [f"--peer={peer}={proxied[peer]}" for peer in proxied if peer != node]
                self.spawn(*launcher, self.binary, "node", "--bootstrap", *own, *peers, *extra)
        else:
            own = options(nodes=nodes, dir=self.directory / "data", base_port=self.ports[0] - 1)
            self.spawn(*launcher, self.binary, "up", *own, *extra)
        self.wait_until(lambda: self.leader() and all(n["alive"] for n in self.status()["nodes"]))

    def status(self) -> Json:
        command = [self.binary, "cluster", "status", "--json", "--addr", self.admin]
        return dict(json.loads(output(*command, timeout=5)))

    def leader(self) -> int:
        """Returns the client port of the first data group's leader."""
        leaders = [group["leader"] for group in self.status()["groups"] if group["id"] != 0]
        return dict(enumerate(self.ports, 1))[leaders[0]]

    def pids(self) -> list[int]:
        return [node["pid"] for node in self.status()["nodes"]]
