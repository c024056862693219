{{- if .Values.backup.schedule }}
{{- $backup := .Values.backup }}

{{- /* The destination has the name of the Job, so a retry resumes the same backup. */}}
{{- $destination := include "tikv.location" (dict "storage" $backup "name" "$(JOB_NAME)") }}
{{- $args := list "backup" $destination }}
{{- $job := dict "root" . "component" "backup" "args" $args "storage" $backup -}}

apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- include "tikv.jobSpec" $job | nindent 6 }}
{{- end }}
