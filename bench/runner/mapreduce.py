"""A MapReduce cluster on this machine."""

import json
import subprocess

from . import Json, Run, options, output
from .systems import System, address, free_ports


class MapReduce(System):
    """A coordinator and single-slot workers."""

    def __init__(self, run: Run, workers: int) -> None:
        super().__init__(run, f"workers-{workers}", run.kontiki)
        self.run = run
        listen = address(free_ports(1)[0])
        self.connect = options(coordinator=f"http://{listen}")
        flags = options(listen=listen, lease=10, dir=self.directory / "coordinator")
        self.spawn(run.kontiki, "mr", "coordinator", "--insecure", *flags)
        self.workers = [self.start_worker(number) for number in range(workers)]
        self.wait_until(lambda: len(self.status()["workers"]) == workers)

    def start_worker(self, number: int) -> subprocess.Popen[bytes]:
        flags = options(slots=1, memory="64MiB", dir=self.directory / f"worker-{number}")
        return self.spawn(self.run.kontiki, "mr", "worker", *self.connect, *flags)

    def status(self) -> Json:
        return dict(json.loads(output(self.run.kontiki, "mr", "status", "--json", *self.connect)))
