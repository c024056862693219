"""Runs programs and waits for conditions. Every failure of the check is a `CheckFailed`."""

import os
import shlex
import signal
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

DEPLOY_DIRECTORY = Path(__file__).resolve().parent.parent
CHART = DEPLOY_DIRECTORY / "chart"

# Generous, because debug builds may run on a busy machine.
TIMEOUT_SECONDS = 240
POLL_SECONDS = 0.5

STARTED_AT = time.monotonic()

Result = subprocess.CompletedProcess[str]


class CheckFailed(Exception):
    """The deployment files, or the servers, did not do what the manual says."""


def report(message: str) -> None:
    elapsed = time.monotonic() - STARTED_AT
    print(f"[{elapsed:4.0f} s] {message}", flush=True)


def require(condition: object, failure: str) -> None:
    if not condition:
        raise CheckFailed(failure)


def try_run(*command: str | Path, stdin: str = "") -> Result:
    """Runs a command to its end, whatever its exit code."""
    return subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
    )


def run(*command: str | Path, stdin: str = "") -> str:
    """Runs a command that must succeed, and returns its standard output."""
    result = try_run(*command, stdin=stdin)

    command_line = shlex.join(str(word) for word in command)
    require(
        result.returncode == 0,
        f"{command_line} exited with {result.returncode}:\n{result.stdout}{result.stderr}",
    )
    return result.stdout


def spawn_daemon(program: str, *flags: str) -> None:
    """Starts a program that ends with the check's PID namespace."""
    with open(f"logs/{program}.log", "wb") as log:
        subprocess.Popen([program, *flags], stdout=log, stderr=log)


def start_thread(work: Callable[[], None]) -> None:
    """Runs `work` in the background. If it raises, the main thread is interrupted."""

    def work_or_interrupt() -> None:
        try:
            work()
        except Exception as error:
            traceback.print_exc()
            report(f"FAILED: {error}")
            os.kill(os.getpid(), signal.SIGINT)

    threading.Thread(target=work_or_interrupt, daemon=True).start()


def wait_until(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS

    while not condition():
        require(time.monotonic() < deadline, f"timed out waiting until {description}")
        time.sleep(POLL_SECONDS)


def retry(*command: str | Path) -> None:
    """Repeats a command until it succeeds. The last attempt fails with the command's output."""
    deadline = time.monotonic() + TIMEOUT_SECONDS

    while time.monotonic() < deadline:
        if try_run(*command).returncode == 0:
            return
        time.sleep(POLL_SECONDS)

    run(*command)
