"""The life of one pod in a sandbox, from its init containers to its deletion.

Unlike the kubelet, it restarts no server: one that exits or fails its liveness probe fails the
check.
"""

import subprocess
import threading
import time
from datetime import UTC, datetime

import volumes
from commands import POLL_SECONDS, require, run
from containers import Probe, command_of, environment_of
from control_plane import NAMESPACE_PATH, ControlPlane, Object
from sandbox import Sandbox, User


class Pod:
    def __init__(self, control_plane: ControlPlane, manifest: Object) -> None:
        self._control_plane = control_plane
        self._manifest = manifest
        self._path = f"{NAMESPACE_PATH}/pods/{manifest['metadata']['name']}"

        self.name: str = manifest["metadata"]["name"]
        self.deletion_requested = threading.Event()
        self.has_failed_to_initialize = False
        self.has_passed_startup_probe = False
        self.is_ready = False

        security = manifest["spec"]["securityContext"]
        self.sandbox = Sandbox(self.name, User(security["runAsUser"], security["runAsGroup"]))
        volumes.mount_all(control_plane, manifest, self.sandbox)

    def run(self) -> None:
        """Returns when the pod has been deleted."""
        spec = self._manifest["spec"]
        [container] = spec["containers"]
        self._publish_status("Pending")

        if not all(self._run_to_end(step) for step in spec.get("initContainers", [])):
            self.has_failed_to_initialize = True
        elif spec["restartPolicy"] == "Never":
            self._publish_status("Succeeded" if self._run_to_end(container) else "Failed")
        else:
            self._run_server(container)

        self.deletion_requested.wait()
        self.sandbox.disconnect()
        self._control_plane.send("DELETE", self._path, {"gracePeriodSeconds": 0})

    def _spawn(self, container: Object) -> subprocess.Popen[bytes]:
        environment = environment_of(self._manifest, container)
        return self.sandbox.spawn(command_of(container, environment), environment)

    def _run_to_end(self, container: Object) -> bool:
        return self._spawn(container).wait() == 0

    def _run_server(self, container: Object) -> None:
        process = self._spawn(container)
        self._publish_status("Running")

        startup = Probe(container, "startupProbe", self.sandbox.address)
        liveness = Probe(container, "livenessProbe", self.sandbox.address)
        readiness = Probe(container, "readinessProbe", self.sandbox.address)

        while not self.deletion_requested.wait(POLL_SECONDS):
            require(process.poll() is None, f"{self.name} exited with {process.returncode}")

            if not startup.has_succeeded:
                startup.run_if_due()
                require(not startup.has_failed, f"{self.name} failed its startup probe")
                continue
            self.has_passed_startup_probe = True

            liveness.run_if_due()
            require(not liveness.has_failed, f"{self.name} failed its liveness probe")

            readiness.run_if_due()
            is_ready = readiness.has_succeeded and not readiness.has_failed
            if is_ready != self.is_ready:
                self.is_ready = is_ready
                self._publish_status("Running")

        self._stop(container, process)

    def _stop(self, container: Object, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + self._manifest["spec"]["terminationGracePeriodSeconds"]

        if hook := container.get("lifecycle", {}).get("preStop"):
            run(*self.sandbox.wrap(hook["exec"]["command"], {}))

        process.terminate()
        exit_code = process.wait(timeout=deadline - time.monotonic())
        require(exit_code == 0, f"{self.name} exited with {exit_code} after SIGTERM")

    def _publish_status(self, phase: str) -> None:
        ready = {
            "type": "Ready",
            "status": str(self.is_ready),
            "lastTransitionTime": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        }
        status = {
            "phase": phase,
            "conditions": [ready],
            "podIP": self.sandbox.address,
            "podIPs": [{"ip": self.sandbox.address}],
        }
        self._control_plane.send("PATCH", f"{self._path}/status", {"status": status})
