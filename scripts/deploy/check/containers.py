"""Interprets the specification of a container: its variables, its command and its probes."""

import http.client
import re
import ssl
import time
from http import HTTPStatus

from commands import require
from control_plane import Object

LABEL_FIELD = re.compile(r"metadata\.labels\['(.+)'\]")
VARIABLE_REFERENCE = re.compile(r"\$\((\w+)\)")


def environment_of(pod: Object, container: Object) -> dict[str, str]:
    require("envFrom" not in container, "the check does not support envFrom")
    environment = {}

    for variable in container.get("env", []):
        field_path = variable["valueFrom"]["fieldRef"]["fieldPath"]

        if label := LABEL_FIELD.fullmatch(field_path):
            value = pod["metadata"]["labels"].get(label[1], "")
        else:
            value = pod["metadata"][field_path.removeprefix("metadata.")]
        environment[variable["name"]] = value

    return environment


def command_of(container: Object, environment: dict[str, str]) -> list[str]:
    """Expands `$(NAME)`. As in Kubernetes, a reference to an unknown variable stays as it is."""

    def expand(reference: re.Match[str]) -> str:
        return environment.get(reference[1], reference[0])

    words = container["command"] + container.get("args", [])
    return [VARIABLE_REFERENCE.sub(expand, word) for word in words]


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
