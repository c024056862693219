"""A tour of the HTTP API with Python's standard library. Its argument is the server's URL."""

import json
import sys
from collections.abc import Iterator
from http.client import HTTPResponse
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import Request, urlopen

BASE = (sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:20280") + "/v1"


def send(
    method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None
) -> HTTPResponse:
    """Raises HTTPError, whose body is JSON with a code, unless the request succeeds."""
    response: HTTPResponse = urlopen(Request(BASE + path, body, headers or {}, method=method))
    return response


def key_path(key: str) -> str:
    return "/kv/" + quote(key, safe="")


def increment(key: str) -> int:
    """Adds one by compare-and-swap, and tries again if another client was faster."""
    while True:
        try:
            stored = send("GET", key_path(key))
            count = int(stored.read()) + 1
            condition = {"If-Match": stored.headers["ETag"]}
        except HTTPError as error:
            if json.load(error)["code"] != "key_not_found":
                raise
            count = 1
            condition = {"If-None-Match": "*"}

        try:
            send("PUT", key_path(key), str(count).encode(), condition)
            return count
        except HTTPError as error:
            if json.load(error)["code"] != "precondition_failed":
                raise


def pages(prefix: str) -> Iterator[dict[str, Any]]:
    """All pages come from one snapshot."""
    parameters = {"prefix": prefix}

    while True:
        page = json.load(send("GET", "/kv?" + urlencode(parameters)))
        yield page

        if page["next"] is None:
            return
        parameters["cursor"] = page["next"]


def watch(prefix: str, after: str) -> Iterator[dict[str, Any]]:
    """Yields each change. A long-lived program reconnects after the last timestamp that it got."""
    with send("GET", "/watch?" + urlencode({"prefix": prefix, "after": after})) as lines:
        for line in lines:
            if not line.startswith(b"data: "):
                continue

            data = json.loads(line.removeprefix(b"data: "))
            if "code" in data:
                raise RuntimeError(data["message"])
            yield from data.get("changes", [])


def main() -> None:
    send("PUT", key_path("hello"), b"world")
    print("hello", send("GET", key_path("hello")).read().decode())

    for _ in range(2):
        print("counter", increment("counter"))

    send("PUT", key_path("account/alice"), b"100")
    transfer = {
        "compare": [{"key": "account/alice", "value": "100"}],
        "success": [
            {"delete": {"key": "account/alice"}},
            {"put": {"key": "account/bob", "value": "100"}},
        ],
    }
    outcome = json.load(send("POST", "/txn", json.dumps(transfer).encode()))
    print("moved:", json.dumps(outcome["succeeded"]))

    # A watch after the timestamp of a list misses no change.
    for page in pages("account/"):
        listed_at = page["timestamp"]
        for item in page["items"]:
            print("listed", item["key"])

    send("PUT", key_path("account/carol"), b"5")
    print("changed", next(watch("account/", listed_at))["key"])


if __name__ == "__main__":
    main()
