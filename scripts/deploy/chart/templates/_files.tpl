{{/*
The files of /etc/tikv, as annotations of a server's pod. So a change of a file replaces the pods,
and a pod that the update has not reached starts again with its old files. A ConfigMap would give it
the new ones, which may be wrong, or may need a volume that it lacks.
*/}}
{{- define "tikv.files" -}}
files/tikv.toml: |
  {{- include "tikv.config" . | trim | nindent 2 }}

files/ctl: |
  #!/bin/sh
  # tikv-ctl with the addresses and the certificate of this cluster.
  exec tikv-ctl {{ include "tikv.ctlFlags" . | replace "\n" " " }} "$@"

files/check-config: |
  #!/bin/sh
  # Fails on settings that the server would accept, and ignore.
  {{- if .Values.spread.zoneLabels }}

  if [ -z "$ZONE" ]; then
    echo "spread.zoneLabels is set, but this pod has no label topology.kubernetes.io/zone"
    exit 1
  fi
  {{- end }}

  # A key of TiKV without effect is only a warning, so any other output counts as an error.
  verdict="the configuration is fine"
  report=$(tikv-server --config /etc/tikv/tikv.toml --config-check 2>&1)

  if [ "$report" != "$verdict" ]; then
    echo "${report%"$verdict"}"
    exit 1
  fi
{{- end }}
