apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
data:
  tikv.toml: |
    {{- include "tikv.config" . | trim | nindent 4 }}

  ctl: |
    #!/bin/sh
    # tikv-ctl with the addresses and the certificate of this cluster.
    exec tikv-ctl {{ include "tikv.ctlFlags" . | replace "\n" " " }} "$@"

  check-config: |
    #!/bin/sh
    # Fails on settings that the server would accept, and ignore.
    {{- if .Values.spread.zoneLabels }}

    if [ -z "$ZONE" ]; then
      echo "spread.zoneLabels is set, but this pod has no label topology.kubernetes.io/zone"
      exit 1
    fi
    {{- end }}

    # An unknown key is only a warning, so any other output counts as an error.
    verdict="the configuration is fine"
    report=$(tikv-server --config /etc/tikv/tikv.toml --config-check 2>&1)

    if [ "$report" != "$verdict" ]; then
      echo "${report%"$verdict"}"
      exit 1
    fi
