{{- /* Renders nothing. Rejects values that have no effect, or that contradict each other. */}}

{{- /* A CronJob's name has at most 52 characters, and "-backup" takes 7. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" .Release.Name) }}
  {{- fail "the release name must start with a letter, have no dot, and at most 45 characters" }}
{{- end }}

{{- if and .Values.tls.secretName .Values.api.allowedHosts }}
  {{- fail "api.allowedHosts has no effect with TLS: put the names into the certificate" }}
{{- end }}

{{- range $name, $value := .Values.encryption }}
  {{- if and $value (not $.Values.encryption.secretName) }}
    {{- fail (printf "encryption.%s has no effect without encryption.secretName" $name) }}
  {{- end }}
{{- end }}

{{- with .Values.backup }}
  {{- range $name, $value := . }}
    {{- if and $value (not $.Values.backup.schedule) }}
      {{- fail (printf "backup.%s has no effect without backup.schedule" $name) }}
    {{- end }}
  {{- end }}

  {{- if and .schedule (eq (empty .url) (empty .claimName)) }}
    {{- fail "backup.schedule needs exactly one of backup.url and backup.claimName" }}
  {{- end }}

  {{- if and .credentialsSecretName (not .url) }}
    {{- fail "backup.credentialsSecretName has no effect without backup.url" }}
  {{- end }}
{{- end }}

{{- /* The chart's flags would override most of these keys, and its probes depend on the rest. */}}
{{- $chartKeys := list
  "api.addr" "api.allowed-hosts"
  "pd.endpoints" "pd.initial-cluster" "pd.join" "pd.embedded.name"
  "pd.embedded.addr" "pd.embedded.advertise-addr"
  "pd.embedded.peer-addr" "pd.embedded.advertise-peer-addr"
  "security.ca-path" "security.cert-path" "security.key-path"
  "server.addr" "server.advertise-addr" "server.status-addr" "server.advertise-status-addr"
  "server.peer-addr" "server.advertise-peer-addr"
  "storage.data-dir"
}}
{{- if .Values.spread.zoneLabels }}
  {{- $chartKeys = concat $chartKeys (list "server.labels" "replication.location-labels") }}
{{- end }}

{{- $userConfig := include "tikv.userConfig" . }}
{{- range $key := $chartKeys }}
  {{- $keyOrItsTable := printf "(?m)^%s[ .]" (regexQuoteMeta $key) }}
  {{- if regexMatch $keyOrItsTable $userConfig }}
    {{- fail (printf "config.%s is set by the chart" $key) }}
  {{- end }}
{{- end }}
