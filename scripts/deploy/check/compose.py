"""Validates the Compose file, and runs its commands and health checks in sandboxes."""

import json
import os
import re

from commands import DEPLOY_DIRECTORY, report, require, retry, run
from control_plane import Object
from sandbox import Sandbox, User


def image_setting(pattern: str) -> re.Match[str]:
    """Finds an instruction of the Containerfile, from which the services inherit."""
    containerfile = (DEPLOY_DIRECTORY / "Containerfile").read_text()
    [instruction] = re.finditer(pattern, containerfile, re.MULTILINE)
    return instruction


def create_sandbox(name: str, service: Object) -> Sandbox:
    ids = image_setting(r"^USER (\d+):(\d+)$")
    user = User(int(ids[1]), int(ids[2]))
    sandbox = Sandbox(f"compose-{name}", user)

    # A new named volume has the owner of that directory in the image.
    for volume in service["volumes"]:
        directory = sandbox.path(volume["target"])
        directory.mkdir(parents=True)
        os.chown(directory, user.uid, user.gid)

    return sandbox


def check() -> None:
    file = DEPLOY_DIRECTORY / "compose.yaml"
    project = json.loads(run("docker-compose", "--file", file, "config", "--format=json"))
    services = project["services"]
    entrypoint = json.loads(image_setting(r"^ENTRYPOINT (.+)$")[1])

    sandboxes = {name: create_sandbox(name, service) for name, service in services.items()}
    addresses = {name: sandbox.address for name, sandbox in sandboxes.items()}

    servers = []
    for name, sandbox in sandboxes.items():
        sandbox.set_names(addresses)
        servers.append(sandbox.spawn(entrypoint + services[name]["command"], {}))

    for name, sandbox in sandboxes.items():
        _form, *health_check = services[name]["healthcheck"]["test"]
        retry(*sandbox.wrap(health_check, {}))
    retry(*sandboxes["kv-0"].wrap(["tikv-ctl", "status"], {}))

    def greeting_url(name: str) -> str:
        [port] = services[name]["ports"]
        return f"http://{addresses[name]}:{port['target']}/v1/kv/greeting"

    run("curl", "--fail", "-X", "PUT", greeting_url("kv-0"), "-d", "hello")
    for name in services:
        require(run("curl", "--fail", greeting_url(name)) == "hello", f"{name} lacks the value")

    for server in servers:
        server.kill()
        server.wait()
    report(f"compose: {len(services)} servers are healthy, and share their keys")
