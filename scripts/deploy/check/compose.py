"""Runs the Compose file with the real Compose, on Podman's Docker API."""

import json
import os
import re
import subprocess
import threading
from pathlib import Path

import manual
import podman
from commands import (
    DEPLOY_DIRECTORY,
    report,
    require,
    retry,
    run,
    spawn_daemon,
    start_thread,
    try_run,
    wait_until,
)

README = DEPLOY_DIRECTORY.parent.parent / "README.md"
COMPOSE = ["docker-compose", "--file", "scripts/deploy/compose.yaml"]
SOCKET = Path("/run/podman.sock")

IMAGE_USER_ID = 10001
MEMORY_LIMIT_BYTES = 2 << 30
API_PORTS = [20280, 20281, 20282]
HEALTH_CHECK_SECONDS = 2

# A command of the README that calls the HTTP API, and the output below it.
CURL_EXAMPLE = re.compile(r"^\$ (curl .+)\n((?:[^$`].*\n)+)", re.MULTILINE)
# The README's placeholder for a part of the output that varies.
ELLIPSIS = "\N{HORIZONTAL ELLIPSIS}"


def check() -> None:
    spawn_daemon("podman", "system", "service", "--time=0", f"unix://{SOCKET}")
    wait_until("Podman serves the Docker API", SOCKET.exists)
    os.environ["DOCKER_HOST"] = f"unix://{SOCKET}"

    is_done = threading.Event()
    start_thread(lambda: run_health_checks(is_done))

    follow_manual()
    for container in containers():
        podman.require_confinement(container, IMAGE_USER_ID, MEMORY_LIMIT_BYTES)
    report("compose: three confined servers are healthy")

    run_readme_examples()
    page = run("curl", "--fail", "http://127.0.0.1:2379/dashboard/")
    require("<html" in page, "the dashboard is not published")

    profile = "http://127.0.0.1:20180/debug/pprof/profile?seconds=1"
    run(*COMPOSE, "exec", "kv-0", "curl", "--fail", "--output", "/dev/null", profile)

    first_containers = containers()
    run(*COMPOSE, "down")
    run(*COMPOSE, "up", "--wait")
    require(first_containers.isdisjoint(containers()), "`down` has kept a container")

    for port in API_PORTS:
        value = run("curl", "--fail", f"http://127.0.0.1:{port}/v1/kv/greeting")
        require(value == "hello", f"after `down` and `up`, port {port} returns {value!r}")
    report("compose: the README's examples work, and the data outlives `down`")

    is_done.set()
    run(*COMPOSE, "down", "--volumes")


def containers() -> set[str]:
    return {container["Id"] for container in json.loads(run("podman", "ps", "--format=json"))}


def run_health_checks(is_done: threading.Event) -> None:
    """Podman leaves the schedule of health checks to systemd."""
    while not is_done.wait(HEALTH_CHECK_SECONDS):
        for container in try_run("podman", "ps", "--quiet").stdout.split():
            try_run("podman", "healthcheck", "run", container)


def follow_manual() -> None:
    for command in manual.commands_under("Compose"):
        match command:
            case ["docker", "compose", *arguments] if arguments[-1] == "status":
                # The servers of a new cluster may be ready before each region has all its replicas.
                retry("docker-compose", *arguments)
            case ["docker", "compose", *arguments]:
                run("docker-compose", *arguments)
            case _:
                run(*command)


def run_readme_examples() -> None:
    examples = CURL_EXAMPLE.findall(README.read_text())
    require(examples, "the README has no example with curl")

    for command_line, documented in examples:
        # A watch does not end, so only as many lines are read as the README shows.
        bounded = f"exec {command_line} --silent --max-time 30"
        with subprocess.Popen(["sh", "-c", bounded], stdout=subprocess.PIPE, text=True) as curl:
            assert curl.stdout is not None
            lines = [curl.stdout.readline() for _ in documented.splitlines()]
            curl.terminate()

        printed = "".join(lines).strip()
        pattern = re.escape(documented.strip()).replace(ELLIPSIS, ".+")
        require(re.fullmatch(pattern, printed), f"{command_line} prints {printed!r}")
