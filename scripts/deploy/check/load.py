"""A client of the HTTP API's Service, and a light load of writes that it can read back."""

import http.client
import itertools
import json
import random
import socket
import ssl
import threading
from collections import Counter
from dataclasses import dataclass
from http import HTTPStatus
from urllib.parse import urlencode

from commands import report, require, start_thread, wait_until
from services import Services

SERVICE = "kv"
SERVICE_HOST = "kv.default.svc"

# Longer than the 10 s after which the API gives up on a quorum.
REQUEST_TIMEOUT_SECONDS = 20

WRITERS = 3
PAUSE_SECONDS = 0.1

# Each phase ends with this many further writes, so none can pass while the cluster is down.
WRITES_AFTER_PHASE = 20


@dataclass(frozen=True)
class ApiClient:
    services: Services
    tls: ssl.SSLContext | None = None

    def send(
        self, method: str, path: str, body: str | None = None, host: str = SERVICE_HOST
    ) -> tuple[int, bytes]:
        """Sends one request on a new connection to any backend, and does not retry it."""
        backends = self.services.backends(SERVICE)
        if not backends:
            raise ConnectionRefusedError("the Service has no endpoints")

        connection = http.client.HTTPConnection(host, 20280)
        try:
            backend = random.choice(backends)
            connection.sock = socket.create_connection(backend, REQUEST_TIMEOUT_SECONDS)
            if self.tls:
                connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=host)

            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def list_all(self, prefix: str) -> dict[str, str]:
        pairs = {}
        query = {"prefix": prefix, "limit": "1000"}

        while True:
            status, body = self.send("GET", f"/v1/kv?{urlencode(query)}")
            require(status == HTTPStatus.OK, f"a list failed with {status}: {body!r}")

            page = json.loads(body)
            pairs.update({item["key"]: item["value"] for item in page["items"]})

            if page["next"] is None:
                return pairs
            query["cursor"] = page["next"]


class Load:
    """Writes each key once, so that no later write can hide a lost one."""

    PREFIX = "load/"
    VALUE_PREFIX = "acknowledged-value-"

    def __init__(self, client: ApiClient) -> None:
        self._client = client
        self._numbers = itertools.count()
        self._stopped = threading.Event()

        self._lock = threading.Lock()
        self._acknowledged: dict[str, str] = {}
        self._acknowledged_before_phase = 0
        self._failures_in_phase: Counter[str] = Counter()

        for _ in range(WRITERS):
            start_thread(self._write_until_stopped)

    def _write_until_stopped(self) -> None:
        while not self._stopped.wait(PAUSE_SECONDS):
            number = next(self._numbers)
            key = f"{self.PREFIX}{number:06}"
            value = f"{self.VALUE_PREFIX}{number}"

            try:
                status, _ = self._client.send("PUT", f"/v1/kv/{key}", value)
                failure = None if status == HTTPStatus.OK else f"status {status}"
            except (OSError, http.client.HTTPException) as error:
                failure = type(error).__name__

            with self._lock:
                if failure:
                    self._failures_in_phase[failure] += 1
                else:
                    self._acknowledged[key] = value

    def end_phase(self, phase: str) -> Counter[str]:
        """Waits for further writes, reports the phase, and returns its failed writes by cause."""
        target = len(self._acknowledged) + WRITES_AFTER_PHASE
        wait_until(f"writes succeed after: {phase}", lambda: len(self._acknowledged) >= target)

        with self._lock:
            acknowledged = len(self._acknowledged) - self._acknowledged_before_phase
            failures = self._failures_in_phase
            self._acknowledged_before_phase = len(self._acknowledged)
            self._failures_in_phase = Counter()

        report(f"{phase}: {acknowledged} writes acknowledged, failed: {dict(failures) or 'none'}")
        return failures

    def acknowledged(self) -> dict[str, str]:
        with self._lock:
            return dict(self._acknowledged)

    def stop_and_read_back(self) -> None:
        self._stopped.set()
        self.read_back(self.acknowledged())

    def read_back(self, acknowledged: dict[str, str]) -> None:
        stored = self._client.list_all(self.PREFIX)
        lost = [key for key, value in acknowledged.items() if stored.get(key) != value]
        require(not lost, f"{len(lost)} acknowledged writes are lost, such as {lost[:5]}")

        report(f"all {len(acknowledged)} acknowledged writes were read back")
