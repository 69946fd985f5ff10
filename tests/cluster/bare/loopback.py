"""Runs real programs on loopback addresses, with no cluster, balancer or Liftlock."""

import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException, HTTPSConnection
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


def control_plane_flags(folder: Path, port: int) -> tuple[dict[str, object], dict[str, object]]:
    """Returns the flags of an etcd and of its API server, and writes their files. The administrator's token is `token`."""
    store, peer = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
    (folder / "tokens").write_text("token,admin,1,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", folder / "key"], check=True)
    return {"listen-client-urls": store, "advertise-client-urls": store, "listen-peer-urls": peer}, {
        "etcd-servers": store,
        "bind-address": "127.0.0.1",
        "advertise-address": "192.0.2.1",
        "secure-port": port,
        "cert-dir": ".",
        "token-auth-file": "tokens",
        "service-account-issuer": "test",
        "service-account-key-file": "key",
        "service-account-signing-key-file": "key",
    }


def connect(port: int) -> HTTPSConnection:
    """Returns a connection to an API server on this machine, whatever its certificate."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    return HTTPSConnection("127.0.0.1", port, timeout=30, context=tls)


def ask(connection: HTTPConnection, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, bytes]:
    """Returns the answer's status and body. If none comes, returns 0 and the name of the error."""
    try:
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        return answer.status, answer.read()
    except (OSError, HTTPException) as error:
        connection.close()
        return 0, type(error).__name__.encode()
