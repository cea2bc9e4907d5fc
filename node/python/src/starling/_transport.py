"""Finding the daemon, and HTTP over its Unix socket, TCP or TLS."""

import base64
import os
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from typing import IO, TypeVar

from ._errors import TransportError, UnavailableError, parse_error

T = TypeVar("T")
StrPath = str | os.PathLike[str]

SYSTEM_DATA_DIR = Path("/var/lib/starling")
CONNECT_TIMEOUT = 5.0
# The daemon answers a request within 30 seconds.
READ_TIMEOUT = 45.0
# Seconds for which executors and pools retry a request. This covers the failover of a job's owner.
RETRY_TIMEOUT = 90.0
# Maximum wait for a daemon that is reloading, and the interval between attempts.
RELOAD_TIMEOUT = 30.0
RELOAD_POLL_INTERVAL = 0.02
# Age at which the file `reload` counts as left by a daemon that did not start again.
MAX_RELOAD_AGE = 60.0
MAX_SOCKET_PATH = 107
MAX_ERROR_SIZE = 1 << 20
# A token from `starling user add`: PREFIX SECRET,NODE@ADDRESS+ADDRESS,...
TOKEN_PREFIX = "starling-api_"
# The DER that precedes the key in the SubjectPublicKeyInfo of an Ed25519 certificate.
ED25519_PREFIX = bytes.fromhex("302a300506032b6570032100")
TO_NODE_ALPHABET = bytes.maketrans(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", b"0123456789abcdefghjkmnpqrstvwxyz")


@dataclass(frozen=True)
class Endpoint:
    """The path of a Unix socket, or a host and port with a token."""

    address: Path | tuple[str, int]
    token: str | None = field(default=None, repr=False)
    # With TLS: the IDs of the acceptable nodes, and their addresses, starting with the last one that worked.
    nodes: frozenset[str] = frozenset()
    addresses: list[tuple[str, int]] = field(default_factory=list, compare=False)

    def __str__(self) -> str:
        return str(self.address) if isinstance(self.address, Path) else "{}:{}".format(*self.address)

    @contextmanager
    def request(
        self,
        method: str,
        path: str,
        body: bytes | IO[bytes] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = READ_TIMEOUT,
    ) -> Iterator["Response"]:
        """Sends a request on a new connection, and raises unless the status is a success."""
        headers = dict(headers or {})
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        # The daemon accepts this Host header on every listener, also through a tunnel.
        with closing(HTTPConnection("localhost", blocksize=1 << 16)) as connection:
            connection.sock = self._connect()
            connection.sock.settimeout(timeout)
            with self.guard():
                # The daemon can reject an upload before it has read all of it. Its response has the reason.
                with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                    connection.request(method, path, body, headers)
                response = connection.getresponse()
            with response:
                if response.status >= 300:
                    raise parse_error(Response(self, response).read(MAX_ERROR_SIZE))
                yield Response(self, response)

    @contextmanager
    def guard(self) -> Iterator[None]:
        try:
            yield
        except (OSError, HTTPException) as error:
            raise TransportError(f"request to the daemon at {self} failed: {error!r}") from error

    def _connect_tls(self) -> socket.socket:
        # The handshake proves that the server has the key of its certificate. That key is compared below.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        addresses, problems = list(self.addresses), []
        for index, address in enumerate(addresses):
            try:
                with socket.create_connection(address, CONNECT_TIMEOUT) as plain:
                    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    connection = context.wrap_socket(plain)
            except OSError as error:
                problems.append("{}:{}: {}".format(*address, error))
                continue
            if _node_id(connection.getpeercert(binary_form=True) or b"") in self.nodes:
                self.addresses[:] = addresses[index:] + addresses[:index]
                return connection
            connection.close()
            problems.append("{}:{}: the server's key is not that of a node in the token".format(*address))
        raise TransportError(f"cannot connect to any node of the token: {'; '.join(problems)}")

    def _connect(self) -> socket.socket:
        if self.nodes:
            return self._connect_tls()
        try:
            if isinstance(self.address, Path):
                return _connect_after_reload(self.address)
            return socket.create_connection(self.address, CONNECT_TIMEOUT)
        except OSError as error:
            remedy = "start it with `starling up`, or set STARLING_DATA_DIR or STARLING_API"
            if isinstance(error, PermissionError):
                remedy = "add this user to the group `starling`"
            raise TransportError(f"cannot connect to the daemon at {self}: {error}; {remedy}") from error


@dataclass(frozen=True)
class Response:
    """A response body whose read errors are `TransportError`, unlike those of local files."""

    endpoint: Endpoint
    body: HTTPResponse

    def read(self, size: int | None = None) -> bytes:
        with self.endpoint.guard():
            return self.body.read(size)

    def lines(self) -> Iterator[bytes]:
        # `readline` would report a broken connection as the end of the body.
        rest = b""
        with self.endpoint.guard():
            while chunk := self.body.read1():
                *lines, rest = (rest + chunk).split(b"\n")
                yield from lines


def _node_id(certificate: bytes) -> str | None:
    """Returns the Ed25519 key of an X.509 version 3 certificate, which OpenSSL has already parsed, as a node ID."""

    def split(der: bytes) -> tuple[bytes, bytes]:
        """Returns the content of the first DER element, and the elements after it."""
        start, length = 2, der[1]
        if length >= 0x80:
            start += length - 0x80
            length = int.from_bytes(der[2:start], "big")
        if der[1] == 0x80 or der[0] & 0x1F == 0x1F:
            raise IndexError("an indefinite length or a long tag")
        return der[start : start + length], der[start + length :]

    try:
        fields = split(split(certificate)[0])[0]
        if fields[0] != 0xA0:
            return None
        # The version, serial number, signature algorithm, issuer, validity and subject precede the key.
        for _ in range(6):
            fields = split(fields)[1]
    except IndexError:
        return None
    if not fields.startswith(ED25519_PREFIX):
        return None
    return base64.b32encode(fields[len(ED25519_PREFIX) :][:32]).rstrip(b"=").translate(TO_NODE_ALPHABET).decode()


def _is_reloading(path: Path) -> bool:
    """During a reload, the daemon's socket is closed, and the file `reload` beside it is empty."""
    try:
        marker = path.with_name("reload").stat()
    except OSError:
        return False
    return marker.st_size == 0 and time.time() - marker.st_mtime < MAX_RELOAD_AGE


def _connect_after_reload(path: Path) -> socket.socket:
    deadline = time.monotonic() + RELOAD_TIMEOUT
    while True:
        # Checked first, because a reload can end just after the attempt has failed.
        was_reloading = _is_reloading(path)
        try:
            return _connect_unix(path)
        except (FileNotFoundError, ConnectionRefusedError):
            if not (was_reloading or _is_reloading(path)) or time.monotonic() > deadline:
                raise
        time.sleep(RELOAD_POLL_INTERVAL)


def _connect_unix(path: Path) -> socket.socket:
    if len(bytes(path)) > MAX_SOCKET_PATH:
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            return _connect_unix(Path(f"/proc/self/fd/{directory}/{path.name}"))
        finally:
            os.close(directory)
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(CONNECT_TIMEOUT)
        connection.connect(str(path))
    except OSError:
        connection.close()
        raise
    return connection


def find_endpoint(api: str | None, token: str | None, data_dir: StrPath | None) -> Endpoint:
    """Selects the daemon by the rules of the command line."""
    directory = Path(data_dir or os.environ.get("STARLING_DATA_DIR") or _default_data_dir()).absolute()
    if data_dir and not api:
        return Endpoint(directory / "api.sock")
    api = api or os.environ.get("STARLING_API")
    token = (token or os.environ.get("STARLING_API_TOKEN") or _token_from_file()).strip()
    if token.startswith(TOKEN_PREFIX) and "," in token:
        secret, *parts = token.split(",")
        nodes = [part.partition("@") for part in parts]
        listed = [api.removeprefix("https://")] if api else [it for _, _, text in nodes for it in text.split("+")]
        addresses = [_address(it) for it in listed]
        return Endpoint(addresses[0], secret, frozenset(node for node, _, _ in nodes), addresses)
    if token.startswith(TOKEN_PREFIX):
        raise ValueError("the token lists no node; use all of the text that `starling user add` printed")
    if not api:
        return Endpoint(directory / "api.sock")
    if not token:
        with suppress(OSError):
            token = (directory / "api.token").read_text().strip()
    return Endpoint(_address(api), token or None)


def _token_from_file() -> str:
    path = os.environ.get("STARLING_API_TOKEN_FILE")
    return Path(path).read_text() if path else ""


def _address(text: str) -> tuple[str, int]:
    host, _, port = text.removeprefix("http://").rstrip("/").rpartition(":")
    if not host or "/" in host or not port.isdecimal() or int(port) > 65535:
        raise ValueError(f"`{text}` is not a valid address; use HOST:PORT, for example 127.0.0.1:7700")
    return host.strip("[]"), int(port)


def _default_data_dir() -> Path:
    data_home = Path(os.environ.get("XDG_DATA_HOME", ""))
    try:
        users = (data_home if data_home.is_absolute() else Path.home() / ".local/share") / "starling"
        return users if users.exists() or not SYSTEM_DATA_DIR.exists() else SYSTEM_DATA_DIR
    except (RuntimeError, PermissionError):  # The user has no usable home directory.
        return SYSTEM_DATA_DIR


def retrying(request: Callable[[], T], timeout: float | None = None) -> T:
    """Repeats a request after temporary errors, by default for `RETRY_TIMEOUT` seconds."""
    deadline = time.monotonic() + (RETRY_TIMEOUT if timeout is None else timeout)
    pause = 0.05
    while True:
        try:
            return request()
        except (TransportError, UnavailableError):
            if time.monotonic() + pause > deadline:
                raise
        time.sleep(pause)
        pause = min(2 * pause, 1.0)
