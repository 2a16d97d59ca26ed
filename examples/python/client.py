"""A client for a cluster's main group, with failover and exactly-once commands.

Follows "Writing a client" in `docs/wire-format.md`. A client is not thread-safe.
"""

import io
import secrets
import time

import cbor2

from connection import Connection, Error

# Format prefixes: postcard for the library's values, CBOR for the application's.
POSTCARD, CBOR = b"\x01", b"\x02"
# Enum tags for requests and their fields.
GROUP_REQUEST, MAIN_GROUP = 0, 1
PROPOSE, READ, TOPOLOGY = 0, 1, 2
QUERY, LINEARIZABLE, IN_FOREGROUND = 0, 0, 0
OPEN_SESSION, SESSION_COMMAND, CLOSE_SESSION = 0x31, 0x32, 0x33
# Enum tags for responses and their fields.
APPLIED, READ_RESULT, TOPOLOGY_RESULT, REJECTED, UNKNOWN, FAILED, NO_MEMBER, NO_REPLICA = 0, 1, 2, 3, 4, 5, 7, 14
PERMANENT_RESPONSES = {6: "not understood", 15: "group removed", 16: "forbidden"}
SESSION_APPLIED, SESSION_OPENED, SESSION_REJECTED = 0, 1, 4
SESSION_EXPIRED, USER_REPLY, READ_VALUE = 0, 0, 0
PERMANENT_REASONS = {2: "too large", 3: "unknown command (the server's log says why)"}
STATE_MACHINE_FAILED = 12
UNKNOWN_QUERY, READ_FAILED = 2, 3

SESSION_TIMEOUT_MS = 600_000
# The client has at most one command or read in flight, so the window and batch sizes are both 1.
WINDOW = BATCH = 1


class InDoubt(Error):
    """The command's outcome is unknown: it was applied either once or not at all."""


class Client:
    def __init__(self, addresses, secret, timeout=10):
        """`addresses` must include a running server. Each call times out after `timeout` seconds."""
        self.addresses, self.secret, self.timeout = list(addresses), secret, timeout
        for address in self.addresses:
            host, _, port = address.rpartition(":")
            if not (host and port.isdecimal() and int(port) < 65536):
                raise Error(f"invalid address {address!r}; expected host:port")
        self.connection = None
        self.cluster = 0
        self.session = None
        # When the session was opened or last applied a command.
        self.session_used_at = 0
        self.sequence = 0
        # Whether an attempt at the current request may have taken effect without being acknowledged.
        self.in_doubt = False

    def query(self, query):
        """Runs a linearizable query and returns its answer."""
        request = numbers(READ, BATCH, QUERY) + with_length(encode(query)) + numbers(LINEARIZABLE, IN_FOREGROUND)
        response = self._request(request, READ_RESULT, time.monotonic() + self.timeout)
        response.number()  # the number of results
        result = response.number()
        if result == UNKNOWN_QUERY:
            raise Error("the server does not recognize this query")
        if result == READ_FAILED:
            raise Error(response.text())
        if result != READ_VALUE:
            raise Error(f"read failed with result code {result}")
        return decode(response.bytes())

    def call(self, command):
        """Applies a command exactly once, and returns its reply."""
        deadline = time.monotonic() + self.timeout
        # Replace the session well before it expires: expiry plus a lost response would leave the command in doubt.
        if time.time() - self.session_used_at >= SESSION_TIMEOUT_MS / 1000 / 2:
            self.session = None
        while True:
            self.session = self.session or self._open_session(deadline)
            self.sequence += 1
            # The 0 means that no earlier commands are outstanding, so the servers may discard their cached replies.
            request = proposal(SESSION_COMMAND, numbers(*self.session, self.sequence, 0) + encode(command))
            try:
                response = self._request(request, APPLIED, deadline)
            except Error as error:
                if self.in_doubt:
                    raise InDoubt(f"the command may have taken effect: {error}") from error
                raise
            result, variant = response.number(), response.number()
            if (result, variant) == (SESSION_APPLIED, USER_REPLY):
                self.session_used_at = time.time()
                return decode(response.bytes())
            if (result, variant) != (SESSION_REJECTED, SESSION_EXPIRED):
                raise Error(f"unexpected command response: result {result}, variant {variant}")
            self.session = None
            # A new session cannot deduplicate the command, so a retry could apply it twice.
            if self.in_doubt:
                raise InDoubt("the command may have taken effect before its session expired")

    def close(self):
        """Closes the session, which the servers would otherwise keep until it expires."""
        try:
            if self.session:
                request = proposal(CLOSE_SESSION, numbers(*self.session))
                self._request(request, APPLIED, time.monotonic() + self.timeout)
        except Error:
            pass
        self.session = None
        self._disconnect()

    def _open_session(self, deadline):
        fields = numbers(secrets.randbits(64), SESSION_TIMEOUT_MS, WINDOW)
        response = self._request(proposal(OPEN_SESSION, fields), APPLIED, deadline)
        if (result := response.number()) != SESSION_OPENED:
            raise Error(f"cannot open a session: result {result}")
        self.session_used_at = time.time()
        return response.number(), response.number()

    def _request(self, request, expected, deadline):
        """Retries the identical request on each server in turn. Returns the fields of the `expected` response."""
        self.in_doubt = False
        backoff, problem = 0.01, "no server was contacted"
        while time.monotonic() < deadline:
            leader = None
            try:
                variant, response = self._attempt(request, deadline)
            except OSError as error:
                problem = f"{self.addresses[0]}: {error}"
            else:
                if variant == expected:
                    return response
                leader = check_retryable(variant, response)
                problem = f"{self.addresses[0]}: response {variant}"
            self._disconnect()
            self.addresses.append(self.addresses.pop(0))
            if leader:
                self.addresses = unique([leader, *self.addresses])
            time.sleep(backoff)
            backoff = min(2 * backoff, 0.2)
        raise Error(f"request timed out (last error: {problem})")

    def _attempt(self, request, deadline):
        # Sending on a dead connection would leave the command in doubt, even though no server received it.
        if self.connection and self.connection.is_stale():
            self._disconnect()
        if not self.connection:
            self._connect(deadline)
        was_in_doubt, self.in_doubt = self.in_doubt, True
        variant, response = self._send(request, deadline)
        # A command whose outcome is unknown has no response in the result list.
        if variant == APPLIED and (response.number(), response.number()) != (BATCH, 1):
            variant = UNKNOWN
        # A response covers only this attempt, so an earlier attempt that was in doubt stays in doubt.
        self.in_doubt = was_in_doubt or variant == UNKNOWN
        return variant, response

    def _connect(self, deadline):
        """Connects to the first address and discovers the other servers."""
        self.connection = Connection(self.addresses[0], self.secret, self.cluster)
        self.cluster = self.cluster or self.connection.cluster
        variant, response = self._send(numbers(TOPOLOGY), deadline)
        if variant == TOPOLOGY_RESULT:
            members = [response.text() for _ in range(response.number())]
            self.addresses = unique(self.addresses + members)

    def _send(self, request, deadline):
        encoded = self.connection.request(POSTCARD + numbers(GROUP_REQUEST, MAIN_GROUP) + request, deadline)
        response = Reader(encoded.removeprefix(POSTCARD))
        return response.number(), response

    def _disconnect(self):
        if self.connection:
            self.connection.close()
        self.connection = None


def check_retryable(variant, response):
    """Raises `Error` if the response is not retryable. Otherwise returns the leader's address, if included."""
    if variant in (UNKNOWN, NO_MEMBER, NO_REPLICA):
        return None
    if variant == FAILED:
        raise Error(response.text())
    if variant != REJECTED:
        raise Error(f"the server cannot serve the request: {PERMANENT_RESPONSES.get(variant, variant)}")
    reason = response.number()
    if reason in PERMANENT_REASONS:
        raise Error(f"the server rejected the request: {PERMANENT_REASONS[reason]}")
    if reason == STATE_MACHINE_FAILED:
        response.number()
    return response.text() if response.number() else None


def proposal(kind, fields):
    """Returns the request that proposes a session command. The leader fills in the 16-byte timestamp."""
    return numbers(PROPOSE, BATCH) + with_length(bytes([kind]) + bytes(16) + fields)


def encode(value):
    return CBOR + cbor2.dumps(value)


def decode(data):
    return cbor2.loads(data.removeprefix(CBOR))


def unique(items):
    return list(dict.fromkeys(items))


def numbers(*values):
    """Encodes each number as a varint: seven bits per byte, least significant first."""
    encoded = bytearray()
    for value in values:
        while value >= 0x80:
            encoded.append(value & 0x7F | 0x80)
            value >>= 7
        encoded.append(value)
    return bytes(encoded)


def with_length(data):
    return numbers(len(data)) + data


class Reader(io.BytesIO):
    """Reads the fields of a response."""

    def number(self):
        value = shift = 0
        while (byte := self.read(1)[0]) >= 0x80:
            value |= (byte & 0x7F) << shift
            shift += 7
        return value | byte << shift

    def bytes(self):
        return self.read(self.number())

    def text(self):
        return self.bytes().decode()
