{{- $log := .Values.logBackup }}
{{- if $log.name }}

{{- $args := list "log" "start" (include "tikv.location" (dict "storage" $log "name" $log.name)) }}

{{- /* Without the flag, a running log would keep its retention. */}}
{{- $args = append $args (print "--retention=" (default "0s" $log.retention)) }}

{{- $job := dict "root" . "component" "log" "args" $args "storage" $log }}
{{- include "tikv.jobTemplate" $job }}
{{- end }}
