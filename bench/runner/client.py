"""A Redis client for loading data and timing single commands."""

import socket
from collections.abc import Sequence
from typing import Any

from . import CommandFailed
from .systems import connect

Command = Sequence[object]


def to_bytes(word: object) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode()


class Client:
    """Minimal Redis client that parses only the reply types used here."""

    def __init__(self, port: int) -> None:
        self.socket = connect(port)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def send(self, commands: list[Command]) -> None:
        self.socket.sendall(
            b"".join(
                b"*%d\r\n" % len(words)
                + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
                for words in (list(map(to_bytes, command)) for command in commands)
            )
        )

    def reply(self) -> Any:
        line = self.replies.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"-" or not line:
            raise CommandFailed(f"error: {line!r}")
        if kind == b"$":
            return None if rest == b"-1" else self.replies.read(int(rest) + 2)[:-2]
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        return rest

    def call(self, *words: object) -> Any:
        self.send([words])
        return self.reply()

    def pipeline(self, commands: list[Command]) -> None:
        self.send(commands)
        for _ in commands:
            self.reply()
