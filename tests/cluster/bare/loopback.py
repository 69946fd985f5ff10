"""Runs real programs on loopback addresses, with no cluster, balancer or Liftlock."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path


def free_port() -> int:
    """Returns a port on which nothing listens at this moment."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextmanager
def running(program: Path, flags: dict[str, object], folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs the program in the folder until the block ends. Its log is PROGRAM.log in that folder."""
    with (folder / f"{program.name}.log").open("w") as log:
        words = [program.resolve(), *(f"--{name}={value}" for name, value in flags.items())]
        with subprocess.Popen(words, cwd=folder, stderr=log) as process:
            try:
                yield process
            finally:
                process.kill()


def ask(connection: HTTPConnection, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, bytes]:
    """Returns the answer's status and body. If none comes, returns 0 and the name of the error."""
    try:
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        return answer.status, answer.read()
    except (OSError, HTTPException) as error:
        connection.close()
        return 0, type(error).__name__.encode()
