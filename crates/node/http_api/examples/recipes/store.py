"""The client that the recipes share. It repeats a request until it knows the outcome."""

import json
import time
import uuid
from dataclasses import dataclass
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import Request, urlopen

Json = dict[str, Any]

# A proxy responds with 502 if a server dies.
TRANSIENT_STATUSES = {409, 429, 502, 503, 504}

# Well below the time for which the servers remember an idempotency key.
RETRY_SECONDS = 120
PAUSE_SECONDS = 0.1
REQUEST_TIMEOUT_SECONDS = 40


class RequestError(Exception):
    """A response that a repeat would not change."""

    def __init__(self, status: int, body: str) -> None:
        super().__init__(body)
        self.status = status


@dataclass
class Store:
    url: str

    def send(self, method: str, path: str, body: bytes | None = None) -> Json:
        """All attempts have the same idempotency key, so a write takes effect once."""
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        request = Request(f"{self.url}/v1{path}", body, headers, method=method)
        deadline = time.monotonic() + RETRY_SECONDS

        while time.monotonic() < deadline:
            try:
                with urlopen(request, timeout=REQUEST_TIMEOUT_SECONDS) as response:
                    document: Json = json.load(response)
                    return document
            except HTTPError as error:
                if error.code not in TRANSIENT_STATUSES:
                    raise RequestError(error.code, error.read().decode()) from error
            except (OSError, HTTPException):
                pass
            time.sleep(PAUSE_SECONDS)

        raise TimeoutError(f"the outcome of {method} {path} is unknown")

    def txn(self, success: list[Json], compare: list[Json] | None = None) -> Json:
        body = {"compare": compare or [], "success": success}
        return self.send("POST", "/txn", json.dumps(body).encode())

    def put(self, key: str, value: str) -> None:
        self.send("PUT", "/kv/" + quote(key, safe=""), value.encode())

    def get(self, key: str) -> str | None:
        item = self.txn([{"get": {"key": key}}])["results"][0]
        return None if item is None else str(item["value"])

    def page(self, parameters: dict[str, str]) -> Json:
        return self.send("GET", "/kv?" + urlencode(parameters))
