"""Kubernetes's own control plane on loopback, and a client of its API."""

import json
import os
import secrets
import ssl
import urllib.error
import urllib.request
from http import HTTPStatus
from pathlib import Path
from typing import Any

from commands import TIMEOUT_SECONDS, report, run, spawn_daemon, wait_until
from sandbox import BRIDGE_ADDRESS

# An object of the Kubernetes API.
Object = dict[str, Any]

ETCD_URL = "http://127.0.0.1:12379"
API_URL = "https://127.0.0.1:6443"

# Relative to the work directory. The API server writes its own certificate.
DIRECTORY = Path("control-plane")
CERTIFICATE = DIRECTORY / "apiserver.crt"
KUBECONFIG = DIRECTORY / "kubeconfig"

NAMESPACE_PATH = "/api/v1/namespaces/default"

# The controllers that act on the chart's objects. The node controllers would evict every pod,
# because no node sends heartbeats.
CONTROLLERS = [
    "disruption-controller",
    "endpointslice-controller",
    "garbage-collector-controller",
    "job-controller",
    "persistentvolume-binder-controller",
    "persistentvolumeclaim-protection-controller",
    "serviceaccount-controller",
    "statefulset-controller",
]


class ControlPlane:
    def __init__(self, token: str) -> None:
        self._token = token
        self._tls = ssl.create_default_context(cafile=CERTIFICATE)

    @staticmethod
    def start() -> ControlPlane:
        """Starts etcd and the API server, and points kubectl and helm at them."""
        DIRECTORY.mkdir()
        token = secrets.token_hex()
        (DIRECTORY / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        run("openssl", "genrsa", "-out", DIRECTORY / "accounts.key", "2048")

        spawn_daemon(
            "etcd",
            f"--data-dir={DIRECTORY}/etcd",
            f"--listen-client-urls={ETCD_URL}",
            f"--advertise-client-urls={ETCD_URL}",
            "--unsafe-no-fsync",
        )
        spawn_daemon(
            "kube-apiserver",
            f"--etcd-servers={ETCD_URL}",
            "--bind-address=127.0.0.1",
            f"--advertise-address={BRIDGE_ADDRESS}",
            f"--cert-dir={DIRECTORY}",
            f"--token-auth-file={DIRECTORY}/tokens.csv",
            f"--service-account-key-file={DIRECTORY}/accounts.key",
            f"--service-account-signing-key-file={DIRECTORY}/accounts.key",
            f"--service-account-issuer={API_URL}",
            "--service-cluster-ip-range=10.96.0.0/24,fd00:96::/112",
            "--feature-gates=PodTopologyLabelsAdmission=true",
            # Only a node controller would remove the taint of a new node.
            "--disable-admission-plugins=TaintNodesByCondition",
        )

        # The key is written after the certificate.
        wait_until("the API server has a certificate", (DIRECTORY / "apiserver.key").exists)
        control_plane = ControlPlane(token)
        wait_until("the API server is ready", control_plane._is_ready)

        os.environ["KUBECONFIG"] = str(KUBECONFIG.resolve())
        config = ["kubectl", "config"]
        authority = f"--certificate-authority={CERTIFICATE}"
        run(*config, "set-cluster", "check", f"--server={API_URL}", authority)
        run(*config, "set-credentials", "admin", f"--token={token}")
        run(*config, "set-context", "check", "--cluster=check", "--user=admin")
        run(*config, "use-context", "check")

        # The strictest Pod Security Standard: the API server rejects a pod that may run as root.
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        run("kubectl", "label", "namespace", "default", *levels)

        report(f"kube-apiserver {control_plane.get('/version')['gitVersion']} is ready")
        return control_plane

    def start_controllers(self) -> None:
        flags = [f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0"]
        spawn_daemon("kube-scheduler", *flags)
        spawn_daemon(
            "kube-controller-manager",
            *flags,
            f"--controllers={','.join(CONTROLLERS)}",
            f"--flex-volume-plugin-dir={DIRECTORY}/plugins",
        )

    def _is_ready(self) -> bool:
        try:
            self.get(NAMESPACE_PATH)
            self.send("GET", "/readyz")
        except OSError:
            return False
        return True

    def send(self, method: str, path: str, body: Object | None = None) -> bytes:
        """Returns the body of the response. Raises `HTTPError` if the API server rejects it."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        request = urllib.request.Request(
            API_URL + path,
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Authorization": f"Bearer {self._token}", "Content-Type": content_type},
        )

        with urllib.request.urlopen(request, context=self._tls, timeout=TIMEOUT_SECONDS) as reply:
            return bytes(reply.read())

    def get(self, path: str) -> Object:
        document: Object = json.loads(self.send("GET", path))
        return document

    def items(self, path: str) -> list[Object]:
        return list(self.get(path)["items"])

    def remove_pod(self, pod_name: str) -> None:
        """Removes a pod whose containers have stopped, as the kubelet does."""
        try:
            self.send("DELETE", f"{NAMESPACE_PATH}/pods/{pod_name}", {"gracePeriodSeconds": 0})
        except urllib.error.HTTPError as error:
            # The API server removes the finished pod of a Job without waiting for the kubelet.
            if error.code != HTTPStatus.NOT_FOUND:
                raise

    def try_evict(self, pod_name: str) -> bool:
        """Evicts a pod as a node drain does. Returns false if a disruption budget forbids it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod_name}}

        try:
            self.send("POST", f"{NAMESPACE_PATH}/pods/{pod_name}/eviction", eviction)
        except urllib.error.HTTPError as error:
            if error.code == HTTPStatus.TOO_MANY_REQUESTS:
                return False
            raise
        return True
