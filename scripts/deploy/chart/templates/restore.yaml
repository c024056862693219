{{- $restore := .Values.restore }}
{{- if $restore.names }}

{{- $args := list "restore" }}
{{- range $name := $restore.names }}
  {{- $args = append $args (include "tikv.location" (dict "storage" $restore "name" $name)) }}
{{- end }}
{{- with $restore.toTime }}
  {{- $args = append $args (print "--to-time=" .) }}
{{- end }}

{{- /* A retry resumes the restore. */}}
{{- $job := dict "root" . "component" "restore" "args" $args "storage" $restore }}
{{- include "tikv.jobTemplate" $job }}
{{- end }}
