{{- /* Only an installation founds a cluster. The next upgrade deletes this Job. */}}
{{- if and .Release.IsInstall .Values.init }}

{{- /* A rollback to the first revision creates it again, with the time of the installation. */}}
{{- $notAfter := dateInZone "2006-01-02T15:04:05Z" (now | dateModify "1h") "UTC" }}
{{- $args := list "init" "--wait=1h" (print "--not-after=" $notAfter) }}
{{- $job := dict "root" . "component" "init" "args" $args "storage" dict -}}

apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-init
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
spec:
  {{- include "tikv.jobSpec" $job | nindent 2 }}
{{- end }}
