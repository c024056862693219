"""Stands in for the cluster's DNS and for kube-proxy, which both follow the EndpointSlices late."""

import time
from collections import deque

from control_plane import ControlPlane, Object

SLICES_PATH = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
DOMAIN = "default.svc.cluster.local"

# For this long, the name of a new pod does not resolve, or has the address of its predecessor.
DNS_DELAY_SECONDS = 8

# For this long, a pod that is being deleted still gets new connections.
PROXY_DELAY_SECONDS = 2

HISTORY_LENGTH = 100


class Services:
    def __init__(self, control_plane: ControlPlane) -> None:
        self._control_plane = control_plane
        self._history: deque[tuple[float, list[Object]]] = deque(maxlen=HISTORY_LENGTH)

    def refresh(self) -> None:
        slices = self._control_plane.items(SLICES_PATH)
        self._history.appendleft((time.monotonic(), slices))

    def pod_names(self) -> dict[str, str]:
        """Returns the address of each host name that resolves now."""
        addresses = {}

        for endpoint_slice in self._slices_before(DNS_DELAY_SECONDS):
            for endpoint in ready_endpoints(endpoint_slice):
                # Only the endpoints of a StatefulSet's own Service have host names.
                if hostname := endpoint.get("hostname"):
                    name = f"{hostname}.{service_of(endpoint_slice)}.{DOMAIN}"
                    addresses[name] = endpoint["addresses"][0]

        return addresses

    def backends(self, service: str) -> list[tuple[str, int]]:
        """Returns the addresses to which a Service with one port sends connections now."""
        return [
            (endpoint["addresses"][0], endpoint_slice["ports"][0]["port"])
            for endpoint_slice in self._slices_before(PROXY_DELAY_SECONDS)
            if service_of(endpoint_slice) == service
            for endpoint in ready_endpoints(endpoint_slice)
        ]

    def _slices_before(self, delay_seconds: float) -> list[Object]:
        # A copy, because another thread appends.
        for read_at, slices in self._history.copy():
            if read_at <= time.monotonic() - delay_seconds:
                return slices
        return []


def service_of(endpoint_slice: Object) -> str:
    return str(endpoint_slice["metadata"]["labels"]["kubernetes.io/service-name"])


def ready_endpoints(endpoint_slice: Object) -> list[Object]:
    endpoints = endpoint_slice["endpoints"] or []
    return [endpoint for endpoint in endpoints if endpoint["conditions"]["ready"]]
