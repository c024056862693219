{{- $log := .Values.logBackup }}
{{- if $log.name }}

{{- $args := list "log" "start" (include "tikv.location" (dict "storage" $log "name" $log.name)) }}
{{- with $log.retention }}
  {{- $args = append $args (print "--retention=" .) }}
{{- end }}

{{- $job := dict "root" . "component" "log" "args" $args "storage" $log "retries" 3 }}
{{- include "tikv.jobTemplate" $job }}
{{- end }}
