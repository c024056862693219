{{- /* Only an installation founds a cluster. The next upgrade deletes this Job. */}}
{{- if and .Release.IsInstall .Values.init }}
{{- $args := list "init" (printf "--wait=%ds" (int .Values.jobs.deadlineSeconds)) }}
{{- $job := dict "root" . "component" "init" "args" $args "storage" dict "retries" 3 -}}

apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-init
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
spec:
  {{- include "tikv.jobSpec" $job | nindent 2 }}
{{- end }}
