"""An encrypted connection to one server: handshake, hello exchange and framing. See `docs/wire-format.md`."""

import selectors
import socket
import struct
import time
import zlib
from pathlib import Path
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from noise.connection import Keypair, NoiseConnection
from noise.exceptions import NoiseInvalidMessage

VERSION = 1
CLIENT_ROLE, CLIENT_PURPOSE = 0, 4
REQUEST_FRAME, RESPONSE_FRAME = 11, 12
# Magic, version, purpose or rejection code, cluster ID, three node IDs, maximum size, idle time, random number.
HELLO = struct.Struct(">8sHBxQ24xI12x")
MAX_RECORD_DATA = 65_535 - 16
# The server sends pongs while a response is pending, so this many seconds of silence mean the connection is broken.
SILENCE_TIMEOUT = 3
# The server closes connections after ten idle minutes, and a router may drop them sooner.
IDLE_TIMEOUT = 60
# The rejection code of a server in another cluster. Another server may still be in the right one.
OTHER_CLUSTER = 7
# Handshake rejection codes that are not retryable.
PERMANENT_REJECTIONS = {
    6: "the server uses a different protocol version",
    13: "the server uses a different secret",
    14: "the server does not use a secret",
    19: "the server has no secret, and serves only its own user and root; use a secret, or start it with `insecure`",
}


class Error(Exception):
    """A non-retryable error."""


class Secret(NamedTuple):
    """A client secret, as written by `quorate secret derive --role client`."""

    pre_shared_key: bytes
    server_key: bytes

    @classmethod
    def from_file(cls, path):
        lines = (line.strip() for line in Path(path).read_text().splitlines())
        first = next((line for line in lines if line and not line.startswith("#")), "")
        text, _, checksum = first.rpartition("-")
        if not text.startswith("quorate-client-1-") or checksum != f"{zlib.crc32(text.encode()):08x}":
            raise Error(f"{path} is not a client secret; create one with `quorate secret derive --role client`")
        keys = bytes.fromhex(text.rpartition("-")[2])
        return cls(keys[:32], keys[32:])


class Connection:
    """Sends one request at a time. After an `OSError`, the caller must close the connection."""

    def __init__(self, address, secret, cluster):
        """Connects to `host:port`. The server must belong to `cluster`, unless that is 0."""
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host.strip("[]"), int(port)), SILENCE_TIMEOUT)
        self.decrypted = bytearray()
        self.request_id = 0
        # Use the wall clock: unlike the monotonic clock, it keeps running while the machine is suspended.
        self.used_at = time.time()
        try:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._handshake(secret)
            self._exchange_hellos(cluster)
        except BaseException:
            self.close()
            raise

    def close(self):
        self.socket.close()

    def is_stale(self):
        """Returns whether the connection may have been closed since the last response. Does not block."""
        if time.time() - self.used_at >= IDLE_TIMEOUT:
            return True
        # EOF makes the socket readable. So does a late pong, but that only costs a reconnect.
        with selectors.DefaultSelector() as selector:
            selector.register(self.socket, selectors.EVENT_READ)
            return bool(selector.select(timeout=0))

    def request(self, request, deadline):
        """Sends an encoded request, and returns the encoded response."""
        self.request_id += 1
        request_id = struct.pack(">Q", self.request_id)
        body = request_id + request
        if len(body) > self.max_bytes:
            raise Error(f"request of {len(body)} bytes exceeds the server's limit of {self.max_bytes}")
        frame = struct.pack(">IB", len(body), REQUEST_FRAME) + body
        self._write(checksum_of(frame) + frame)
        while time.monotonic() < deadline:
            kind, body = self._read_frame()
            # Skip pongs and unsolicited address lists.
            if kind == RESPONSE_FRAME and body[:8] == request_id:
                self.used_at = time.time()
                return body[8:]
        raise TimeoutError("timed out waiting for a response")

    def _handshake(self, secret):
        header = struct.pack(">8sHxB4x", b"quorate+", VERSION, CLIENT_ROLE)
        self.noise = NoiseConnection.from_name(b"Noise_NKpsk0_25519_ChaChaPoly_BLAKE2s")
        self.noise.set_as_initiator()
        self.noise.set_prologue(header)
        self.noise.set_psks(secret.pre_shared_key)
        self.noise.set_keypair_from_public_bytes(Keypair.REMOTE_STATIC, secret.server_key)
        self.noise.start_handshake()
        self.socket.sendall(header + self.noise.write_message())
        response = self._receive(64)
        check_rejection(response[10])
        try:
            self.noise.read_message(response[16:])
        except (InvalidTag, ValueError):
            raise ConnectionError("peer failed to authenticate as a server in this cluster") from None

    def _exchange_hellos(self, cluster):
        hello = HELLO.pack(b"quorate\n", VERSION, CLIENT_PURPOSE, cluster, 0)
        self._write(hello + checksum_of(hello))
        response, checksum = self._read(HELLO.size), self._read(4)
        _, _, rejection, self.cluster, self.max_bytes = HELLO.unpack(response)
        if rejection == OTHER_CLUSTER:
            raise ConnectionError(
                f"the server belongs to cluster {self.cluster:016x}, but this client expects cluster {cluster:016x}; "
                "either the address is wrong, or the cluster was restored, which needs a new client"
            )
        check_rejection(rejection)
        if checksum != checksum_of(response):
            raise ConnectionError("checksum mismatch in hello message")

    def _read_frame(self):
        checksum, header = self._read(4), self._read(5)
        length, kind = struct.unpack(">IB", header)
        if length > self.max_bytes:
            raise ConnectionError("frame too large")
        body = self._read(length)
        if checksum != checksum_of(header + body):
            raise ConnectionError("checksum mismatch in frame")
        return kind, body

    def _write(self, data):
        for start in range(0, len(data), MAX_RECORD_DATA):
            record = self.noise.encrypt(data[start : start + MAX_RECORD_DATA])
            self.socket.sendall(struct.pack(">H", len(record)) + record)

    def _read(self, count):
        while len(self.decrypted) < count:
            (length,) = struct.unpack(">H", self._receive(2))
            try:
                self.decrypted += self.noise.decrypt(self._receive(length))
            except NoiseInvalidMessage:
                raise ConnectionError("encrypted record was modified in transit") from None
        data = bytes(self.decrypted[:count])
        del self.decrypted[:count]
        return data

    def _receive(self, count):
        data = b""
        while len(data) < count:
            more = self.socket.recv(count - len(data))
            if not more:
                raise ConnectionError("connection closed by the server")
            data += more
        return data


def checksum_of(data):
    return struct.pack(">I", zlib.crc32(data))


def check_rejection(reason):
    if reason in PERMANENT_REJECTIONS:
        raise Error(PERMANENT_REJECTIONS[reason])
    if reason != 0:
        raise ConnectionError(f"the server refused the connection (reason code {reason})")
