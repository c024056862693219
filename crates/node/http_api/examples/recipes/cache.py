"""Keeps a copy of the keys with a prefix, and prints each state. Usage: cache.py URL PREFIX"""

import json
import sys
import time
from base64 import b64decode
from collections.abc import Iterator
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

from store import PAUSE_SECONDS, TRANSIENT_STATUSES, Json, RequestError, Store

# After these errors some changes are gone.
ERRORS_THAT_NEED_A_LIST = {"reset", "compacted", "backlog"}
GONE = 410

# A server sends an event at least every 30 s.
SILENCE_SECONDS_MAX = 60


def name_of(key: str | Json) -> str:
    """A key that is not UTF-8 arrives as base64. Python keeps such bytes as surrogates."""
    if isinstance(key, str):
        return key
    return b64decode(key["base64"]).decode(errors="surrogateescape")


def load(store: Store, prefix: str) -> tuple[Json, str]:
    """Returns all pairs, and the timestamp of their snapshot."""
    parameters = {"prefix": prefix}
    pairs: Json = {}

    while True:
        page = store.page(parameters)
        pairs.update((name_of(item["key"]), item["value"]) for item in page["items"])

        if page["next"] is None:
            return pairs, page["timestamp"]
        parameters["cursor"] = page["next"]


def commits(store: Store, prefix: str, after: str) -> Iterator[list[Json]]:
    """Yields the changes of each commit, across reconnections. Ends if some are gone."""
    while True:
        url = f"{store.url}/v1/watch?" + urlencode({"prefix": prefix, "after": after})

        try:
            with urlopen(url, timeout=SILENCE_SECONDS_MAX) as lines:
                # A line without its end was cut off with the connection.
                for line in lines:
                    if not line.startswith(b"data: ") or not line.endswith(b"\n"):
                        continue

                    event = json.loads(line.removeprefix(b"data: "))
                    if event.get("code") in ERRORS_THAT_NEED_A_LIST:
                        return

                    after = event.get("timestamp", after)
                    if "changes" in event:
                        yield event["changes"]
        except HTTPError as error:
            if error.code == GONE:
                return
            if error.code not in TRANSIENT_STATUSES:
                raise
        except (OSError, HTTPException):
            pass
        time.sleep(PAUSE_SECONDS)


def states(store: Store, prefix: str) -> Iterator[Json]:
    """Each state is one that the keys have had together."""
    while True:
        try:
            pairs, timestamp = load(store, prefix)
        except RequestError as error:
            # The snapshot of the first page is gone.
            if error.status == GONE:
                continue
            raise

        yield pairs

        for changes in commits(store, prefix, timestamp):
            for change in changes:
                if change["value"] is None:
                    pairs.pop(name_of(change["key"]), None)
                else:
                    pairs[name_of(change["key"])] = change["value"]
            yield pairs


if __name__ == "__main__":
    url, prefix = sys.argv[1:]

    for state in states(Store(url), prefix):
        print(json.dumps(state), flush=True)
