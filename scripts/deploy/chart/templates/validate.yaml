{{- /* Renders nothing. Rejects values that have no effect, or that contradict each other. */}}

{{- /* --reuse-values takes even the defaults from the installed chart, which may lack a value. */}}
{{- if not .Values.jobs }}
  {{- fail "this chart has new values: upgrade to it with --reset-then-reuse-values" }}
{{- end }}

{{- /* A CronJob's name has at most 52 characters, and "-backup" takes 7. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" .Release.Name) }}
  {{- fail "the release name must start with a letter, have no dot, and at most 45 characters" }}
{{- end }}

{{- if not (or .Values.tls.secretName .Values.insecure) }}
  {{- fail "without TLS, every pod that reaches the servers could read and change all data: set tls.secretName, or accept that with insecure=true" }}
{{- end }}

{{- if and .Values.tls.secretName .Values.insecure }}
  {{- fail "insecure has no effect with TLS" }}
{{- end }}

{{- if and .Values.tls.secretName .Values.api.allowedHosts }}
  {{- fail "api.allowedHosts has no effect with TLS: put the names into the certificate" }}
{{- end }}

{{- range $name, $value := .Values.encryption }}
  {{- if and $value (not $.Values.encryption.secretName) }}
    {{- fail (printf "encryption.%s has no effect without encryption.secretName" $name) }}
  {{- end }}
{{- end }}

{{- /* Each of these tables, and the value that turns it on. */}}
{{- range $table, $switch := dict "backup" "schedule" "logBackup" "name" "restore" "names" }}
  {{- $values := get $.Values $table }}
  {{- $isOn := get $values $switch }}

  {{- range $name, $value := $values }}
    {{- if and $value (not $isOn) }}
      {{- fail (printf "%s.%s has no effect without %s.%s" $table $name $table $switch) }}
    {{- end }}
  {{- end }}

  {{- if and $isOn (eq (empty $values.url) (empty $values.claimName)) }}
    {{- fail (printf "%s.%s needs exactly one of url and claimName" $table $switch) }}
  {{- end }}

  {{- if and $values.credentialsSecretName (not $values.url) }}
    {{- fail (printf "%s.credentialsSecretName has no effect without %s.url" $table $table) }}
  {{- end }}

  {{- if and $values.url (not $.Values.allowedStorage) }}
    {{- fail (printf "the servers would reject %s.url: list its bucket in allowedStorage" $table) }}
  {{- end }}
{{- end }}

{{- if and .Values.restore.names (gt (len .Release.Name) 44) }}
  {{- fail "a restore needs a release name of at most 44 characters" }}
{{- end }}

{{- with .Values.networkPolicy }}
  {{- if and (or .clients .monitors) (not .enabled) }}
    {{- fail "networkPolicy.clients and monitors have no effect without networkPolicy.enabled" }}
  {{- end }}

  {{- if and .enabled $.Values.podMonitor.enabled (not .monitors) }}
    {{- fail "podMonitor.enabled has no effect unless networkPolicy.monitors admits Prometheus" }}
  {{- end }}
{{- end }}

{{- if and .Values.podMonitor.labels (not .Values.podMonitor.enabled) }}
  {{- fail "podMonitor.labels has no effect without podMonitor.enabled" }}
{{- end }}

{{- with .Values.updateStrategy }}
  {{- if and .partition (eq .type "OnDelete") }}
    {{- fail "updateStrategy.partition has no effect with OnDelete" }}
  {{- end }}
{{- end }}

{{- range $name := list "name" "instance" "component" }}
  {{- $label := print "app.kubernetes.io/" $name }}
  {{- if hasKey $.Values.labels $label }}
    {{- fail (printf "the label %s is set by the chart" $label) }}
  {{- end }}
{{- end }}

{{- /* A parent chart that honours the switch does not render this one at all. */}}
{{- if eq (toString .Values.enabled) "false" }}
  {{- fail "enabled=false has no effect unless a parent chart names it as a condition" }}
{{- end }}

{{- /* The chart's flags would override most of these keys, and its probes depend on the rest. */}}
{{- $chartKeys := list
  "api.addr" "api.allowed-hosts" "backup.allowed-storage"
  "pd.endpoints" "pd.initial-cluster" "pd.join" "pd.embedded.name"
  "pd.embedded.addr" "pd.embedded.advertise-addr"
  "pd.embedded.peer-addr" "pd.embedded.advertise-peer-addr"
  "security.ca-path" "security.cert-path" "security.key-path" "security.insecure"
  "server.addr" "server.advertise-addr" "server.status-addr" "server.advertise-status-addr"
  "server.peer-addr" "server.advertise-peer-addr" "server.wait-for-init"
  "storage.data-dir"
}}
{{- if .Values.spread.zoneLabels }}
  {{- $chartKeys = concat $chartKeys (list "server.labels" "replication.location-labels") }}
{{- end }}

{{- $userConfig := include "tikv.userConfig" . }}

{{- /* The stores of an encrypted cluster would reject every such Job. */}}
{{- $allowsPlainBackups := regexMatch `(?m)^security\.encryption\.(allow-plaintext-backups = true|data-encryption-method = "plaintext")` $userConfig }}
{{- if and .Values.encryption.secretName (not $allowsPlainBackups) }}
  {{- range $table, $switch := dict "backup" "schedule" "logBackup" "name" }}
    {{- $values := get $.Values $table }}
    {{- if and (get $values $switch) (not $values.keySecretName) }}
      {{- fail (printf "%s would show the data of an encrypted cluster in plain text: set %s.keySecretName, or config.security.encryption.allow-plaintext-backups=true" $table $table) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if contains "pd.embedded.force-new-cluster" $userConfig }}
  {{- fail "config.pd.embedded.force-new-cluster would split the cluster: use tikv-ctl recover" }}
{{- end }}
{{- range $key := $chartKeys }}
  {{- $keyOrItsTable := printf "(?m)^%s[ .]" (regexQuoteMeta $key) }}
  {{- if regexMatch $keyOrItsTable $userConfig }}
    {{- fail (printf "config.%s is set by the chart" $key) }}
  {{- end }}
{{- end }}
