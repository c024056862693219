"""Interprets the specification of a container: its flags for Podman, and its probes."""

import http.client
import json
import re
import ssl
import time
from http import HTTPStatus
from pathlib import Path

from commands import require
from control_plane import Object

LABEL_FIELD = re.compile(r"metadata\.labels\['(.+)'\]")
VARIABLE_REFERENCE = re.compile(r"\$\((\w+)\)")

MEMORY_UNITS = {"Mi": 1 << 20, "Gi": 1 << 30}


def environment_of(pod: Object, container: Object) -> dict[str, str]:
    require("envFrom" not in container, "the check does not support envFrom")
    environment = {}

    for variable in container.get("env", []):
        environment[variable["name"]] = value_of(pod, variable)

    return environment


def value_of(pod: Object, variable: Object) -> str:
    if "value" in variable:
        return str(variable["value"])

    field_path = variable["valueFrom"]["fieldRef"]["fieldPath"]
    if label := LABEL_FIELD.fullmatch(field_path):
        return str(pod["metadata"]["labels"].get(label[1], ""))
    return str(pod["metadata"][field_path.removeprefix("metadata.")])


def command_of(container: Object, environment: dict[str, str]) -> list[str]:
    """Expands `$(NAME)`. As in Kubernetes, a reference to an unknown variable stays as it is."""

    def expand(reference: re.Match[str]) -> str:
        return environment.get(reference[1], reference[0])

    words = container["command"] + container.get("args", [])
    return [VARIABLE_REFERENCE.sub(expand, word) for word in words]


def confinement_flags(pod: Object, container: Object) -> list[str]:
    """Translates the security contexts and the limits. What they omit is left unconfined."""
    pod_security = pod["spec"]["securityContext"]
    security = container["securityContext"]

    flags = [
        f"--user={pod_security['runAsUser']}:{pod_security['runAsGroup']}",
        f"--group-add={pod_security['fsGroup']}",
        # Unlike Kubernetes, Podman would add the user to /etc/passwd, and mount a /tmp.
        "--passwd=false",
        "--read-only-tmpfs=false",
    ]
    flags += [f"--cap-drop={name}" for name in security.get("capabilities", {}).get("drop", [])]

    if security.get("readOnlyRootFilesystem"):
        flags.append("--read-only")
    if not security.get("allowPrivilegeEscalation", True):
        flags.append("--security-opt=no-new-privileges")
    if "seccompProfile" not in pod_security:
        flags.append("--security-opt=seccomp=unconfined")

    limits = dict(container.get("resources", {}).get("limits", {}))
    if memory := limits.pop("memory", None):
        number, unit = memory[:-2], memory[-2:]
        flags.append(f"--memory={int(number) * MEMORY_UNITS[unit]}")
    if cpus := limits.pop("cpu", None):
        flags.append(f"--cpus={cpus}")
    require(not limits, f"the check does not support the limits {limits}")

    return flags


def run_arguments(pod: Object, container: Object, volumes: dict[str, Path]) -> list[str]:
    """Returns the end of a `podman run` for the container, from its flags to its arguments."""
    flags = confinement_flags(pod, container)

    for mount in container.get("volumeMounts", []):
        access = "ro" if mount.get("readOnly") else "rw"
        flags.append(f"--volume={volumes[mount['name']]}:{mount['mountPath']}:{access}")

    environment = environment_of(pod, container)
    flags += [f"--env={name}={value}" for name, value in environment.items()]

    program, *arguments = command_of(container, environment)
    return [*flags, f"--entrypoint={json.dumps([program])}", container["image"], *arguments]


class Probe:
    """An HTTP probe, with the period, timeout and threshold of its specification."""

    def __init__(self, container: Object, kind: str, address: str) -> None:
        self._spec = container[kind]
        self._address = address

        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        self._port = ports[self._spec["httpGet"]["port"]]

        self._due_at = 0.0
        self._failures_in_a_row = 0
        self.has_succeeded = False

    @property
    def has_failed(self) -> bool:
        return bool(self._failures_in_a_row >= self._spec["failureThreshold"])

    def run_if_due(self) -> None:
        if time.monotonic() < self._due_at:
            return
        self._due_at = time.monotonic() + self._spec["periodSeconds"]

        if self._request_succeeds():
            self.has_succeeded = True
            self._failures_in_a_row = 0
        else:
            self._failures_in_a_row += 1

    def _request_succeeds(self) -> bool:
        action = self._spec["httpGet"]
        timeout = self._spec["timeoutSeconds"]
        connection = http.client.HTTPConnection(self._address, self._port, timeout=timeout)

        if action["scheme"] == "HTTPS":
            # The kubelet neither verifies a certificate nor presents one.
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname = False
            tls.verify_mode = ssl.CERT_NONE
            connection = http.client.HTTPSConnection(
                self._address, self._port, timeout=timeout, context=tls
            )

        try:
            connection.request("GET", action["path"])
            return HTTPStatus.OK <= connection.getresponse().status < HTTPStatus.BAD_REQUEST
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()
