"""A client for the main group of a cluster, with failover and exactly-once commands.

It follows the section "Writing a client" of `docs/wire-format.md`. Use each client from one thread only.
"""

import io
import secrets
import time

import cbor2

from connection import Connection, Error

# The first bytes of the library's values and of the user's values.
POSTCARD, CBOR = b"\x01", b"\x02"
# The variants of requests, and their fields.
GROUP_REQUEST, MAIN_GROUP = 0, 1
PROPOSE, READ, TOPOLOGY = 0, 1, 2
QUERY, LINEARIZABLE, IN_FOREGROUND = 0, 0, 0
OPEN_SESSION, SESSION_COMMAND, CLOSE_SESSION = 0x31, 0x32, 0x33
# The variants of responses, and of their fields.
APPLIED, READ_RESULT, TOPOLOGY_RESULT, REFUSED, UNKNOWN, FAILED, NO_MEMBER, NO_REPLICA = 0, 1, 2, 3, 4, 5, 7, 14
PERMANENT_RESPONSES = {6: "not understood", 15: "group removed", 16: "forbidden"}
SESSION_APPLIED, SESSION_OPENED, SESSION_REJECTED = 0, 1, 4
SESSION_EXPIRED, USER_REPLY, READ_VALUE = 0, 0, 0
PERMANENT_REASONS = {2: "too large", 3: "unknown command"}
STATE_MACHINE_FAILED = 12
UNKNOWN_QUERY, READ_FAILED = 2, 3

SESSION_TIMEOUT_MS = 600_000
# The client has only one command or read in flight, so its batches have one too.
WINDOW = BATCH = 1


class InDoubt(Error):
    """The command has taken effect once or not at all, and the client cannot find out which."""


class Client:
    def __init__(self, addresses, secret, timeout=10):
        """`addresses` must contain a running server. Each call gives up after `timeout` seconds."""
        self.addresses, self.secret, self.timeout = list(addresses), secret, timeout
        for address in self.addresses:
            host, _, port = address.rpartition(":")
            if not (host and port.isdecimal() and int(port) < 65536):
                raise Error(f"{address!r} is not an address: write it as host:port")
        self.connection = None
        self.cluster = 0
        self.session = None
        # When the session was opened, or has last applied a command.
        self.session_used_at = 0
        self.sequence = 0
        # Whether an attempt of the current request may have taken effect without a response.
        self.in_doubt = False

    def query(self, query):
        """Returns the answer to a query. The read is linearizable."""
        request = numbers(READ, BATCH, QUERY) + with_length(encode(query)) + numbers(LINEARIZABLE, IN_FOREGROUND)
        response = self._request(request, READ_RESULT, time.monotonic() + self.timeout)
        response.number()  # the number of results
        result = response.number()
        if result == UNKNOWN_QUERY:
            raise Error("the server does not know this query")
        if result == READ_FAILED:
            raise Error(response.text())
        if result != READ_VALUE:
            raise Error(f"the read has failed with result {result}")
        return decode(response.bytes())

    def call(self, command):
        """Applies a command exactly once, and returns its reply."""
        deadline = time.monotonic() + self.timeout
        # If the session expires and a response is lost, the command is in doubt. So replace the session early.
        if time.time() - self.session_used_at >= SESSION_TIMEOUT_MS / 1000 / 2:
            self.session = None
        while True:
            self.session = self.session or self._open_session(deadline)
            self.sequence += 1
            # The 0 says that the client waits for no earlier command, so the servers may forget those replies.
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
                raise Error(f"the command has no reply: result {result}, variant {variant}")
            self.session = None
            # A new session would not recognize the command, so it could take effect twice.
            if self.in_doubt:
                raise InDoubt("the command may have taken effect before its session ended")

    def close(self):
        """Closes the session, which otherwise stays on the servers until its timeout."""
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
        """Sends the same bytes to one server after the other. Returns the fields of the `expected` response."""
        self.in_doubt = False
        pause, problem = 0.01, "no server was asked"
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
            time.sleep(pause)
            pause = min(2 * pause, 0.2)
        raise Error(f"no server has served the request in time (the last was {problem})")

    def _attempt(self, request, deadline):
        # A command that is sent on a connection that has ended would be in doubt, although no server has seen it.
        if self.connection and self.connection.is_stale():
            self._disconnect()
        if not self.connection:
            self._connect(deadline)
        was_in_doubt, self.in_doubt = self.in_doubt, True
        variant, response = self._send(request, deadline)
        # The list of results has no response for a command whose outcome is unknown.
        if variant == APPLIED and (response.number(), response.number()) != (BATCH, 1):
            variant = UNKNOWN
        # A response says nothing about earlier attempts, so it cannot remove an earlier doubt.
        self.in_doubt = was_in_doubt or variant == UNKNOWN
        return variant, response

    def _connect(self, deadline):
        """Connects to the first address, and learns the addresses of the other servers."""
        self.connection = Connection(self.addresses[0], self.secret, self.cluster)
        self.cluster = self.connection.cluster or self.cluster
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
    """Raises an error if another attempt does not help. Returns the leader's address, if the response has it."""
    if variant in (UNKNOWN, NO_MEMBER, NO_REPLICA):
        return None
    if variant == FAILED:
        raise Error(response.text())
    if variant != REFUSED:
        raise Error(f"the server cannot serve the request: {PERMANENT_RESPONSES.get(variant, variant)}")
    reason = response.number()
    if reason in PERMANENT_REASONS:
        raise Error(f"the server has refused the request: {PERMANENT_REASONS[reason]}")
    if reason == STATE_MACHINE_FAILED:
        response.number()
    return response.text() if response.number() else None


def proposal(kind, fields):
    """Returns the request that proposes a session command. The leader fills in the 16 bytes of the timestamp."""
    return numbers(PROPOSE, BATCH) + with_length(bytes([kind]) + bytes(16) + fields)


def encode(value):
    return CBOR + cbor2.dumps(value)


def decode(data):
    return cbor2.loads(data.removeprefix(CBOR))


def unique(items):
    return list(dict.fromkeys(items))


def numbers(*values):
    """Encodes each number with seven bits in a byte, beginning with the lowest."""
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
