"""A work queue. Usage: work_queue.py URL push JOB, or work_queue.py URL work

A worker locks a job, and removes it in the transaction that stores its result. If the worker dies,
the lock expires and another one takes the job. So a job may run twice, but has one result.
"""

import sys
import time

from counter import increment
from lock import Lock
from store import PAUSE_SECONDS, Json, Store

CLAIM_SECONDS = 3
# More than there are workers, so that each finds a job without a lock.
HEAD_JOBS = 16


def push(store: Store, job: str) -> None:
    number = increment(store, "queue/last")
    store.put(f"queue/jobs/{number:020}", job)


def run(job: str) -> list[Json]:
    """Does the work, and returns the writes of its result."""
    return [{"add": {"key": f"results/{job}", "delta": 1}}]


def work_on(store: Store, key: str) -> None:
    claim = Lock(store, f"locks/{key}", CLAIM_SECONDS)
    if not claim.try_to_hold():
        return

    # Another worker may have finished it since the list.
    job = store.get(key)
    claim.release([] if job is None else [*run(job), {"delete": {"key": key}}])


def work_until_empty(store: Store) -> None:
    head = {"prefix": "queue/jobs/", "limit": str(HEAD_JOBS), "keys_only": "true"}

    while keys := store.page(head)["keys"]:
        for key in keys:
            work_on(store, key)
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    match sys.argv[1:]:
        case [url, "push", job]:
            push(Store(url), job)
        case [url, "work"]:
            work_until_empty(Store(url))
        case _:
            sys.exit(__doc__)
