{{/*
The configuration file of the servers. Nothing in it may depend on the number of replicas, because
a change of the file restarts every server.
*/}}
{{- define "tikv.config" -}}
{{- $service := .Release.Name }}
{{- $inNamespace := printf "%s.%s" $service .Release.Namespace }}
{{- $inCluster := printf "%s.svc" $inNamespace }}
{{- $qualified := printf "%s.%s" $inCluster .Values.clusterDomain }}
{{- $serviceNames := list $service $inNamespace $inCluster $qualified }}

{{- if .Values.tls.secretName }}
security.ca-path = "/etc/tikv-tls/ca.crt"
security.cert-path = "/etc/tikv-tls/tls.crt"
security.key-path = "/etc/tikv-tls/tls.key"
{{- else }}
security.insecure = true
api.allowed-hosts = {{ concat $serviceNames .Values.api.allowedHosts | toJson }}
{{- end }}

{{- with .Values.encryption }}
{{- if .secretName }}
{{- if not (include "tikv.userConfig" $ | contains "security.encryption.data-encryption-method") }}
security.encryption.data-encryption-method = "aes256-ctr"
{{- end }}
security.encryption.master-key.type = "file"
security.encryption.master-key.path = "/etc/tikv-keys/{{ .masterKey | default "master.key" }}"
{{- end }}
{{- if .previousMasterKey }}
security.encryption.previous-master-key.type = "file"
security.encryption.previous-master-key.path = "/etc/tikv-keys/{{ .previousMasterKey }}"
{{- end }}
{{- end }}

{{- $allowedStorage := .Values.allowedStorage }}
{{- if .Values.logBackup.claimName }}
{{- $allowedStorage = append $allowedStorage "/backups" }}
{{- end }}
{{- with $allowedStorage }}
backup.allowed-storage = {{ toJson . }}
{{- end }}

{{- if .Values.spread.zoneLabels }}
replication.location-labels = ["zone"]
{{- end }}

{{- include "tikv.userConfig" . }}
{{- end }}

{{/* The value `config`, as one line of TOML for each key. */}}
{{- define "tikv.userConfig" -}}
{{- include "tikv.dottedKeys" (dict "prefix" "" "table" .Values.config) }}
{{- end }}

{{/*
Dotted keys can add to a table that the chart has begun, which a second [table] header cannot. The
values are JSON, because Helm reads every number as a float, and toToml may write 5 as 5.0.

A dot in a name separates tables, except in the name of a label. As elsewhere in Helm, null removes
a key.
*/}}
{{- define "tikv.dottedKeys" -}}
{{- range $name, $value := .table }}
{{- $isLabel := eq $.prefix "server.labels." }}
{{- $key := print $.prefix (ternary (toJson $name) $name $isLabel) }}
{{- if kindIs "map" $value }}
{{- include "tikv.dottedKeys" (dict "prefix" (print $key ".") "table" $value) }}
{{- else if not (kindIs "invalid" $value) }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
