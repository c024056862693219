{{- if .Values.backup.schedule }}
{{- $backup := .Values.backup }}

{{- /* The destination has the name of the Job, so a retry resumes the same backup. */}}
{{- $destination := "/backups/$(JOB_NAME)" }}
{{- if $backup.url }}
  {{- $prefix := regexFind "^[^?]*" $backup.url }}
  {{- $options := trimPrefix $prefix $backup.url }}
  {{- $destination = printf "%s/$(JOB_NAME)%s" (trimSuffix "/" $prefix) $options }}
{{- end -}}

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
      backoffLimit: 3
      template:
        metadata:
          labels:
            {{- include "tikv.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "tikv.podSettings" . | nindent 10 }}
          restartPolicy: Never

          containers:
            - name: backup
              {{- include "tikv.containerSettings" . | nindent 14 }}
              command: [tikv-ctl]
              args:
                - backup
                - {{ quote $destination }}
                {{- range include "tikv.ctlFlags" . | splitList "\n" }}
                - {{ . }}
                {{- end }}
                {{- if $backup.keySecretName }}
                - --key-file=/etc/tikv-keys/backup.key
                {{- end }}
                {{- range $backup.extraArgs }}
                - {{ quote . }}
                {{- end }}
              env:
                - name: JOB_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.labels['batch.kubernetes.io/job-name']
              {{- with $backup.credentialsSecretName }}
              envFrom:
                - secretRef:
                    name: {{ quote . }}
              {{- end }}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                {{- if $backup.claimName }}
                - {name: backups, mountPath: /backups}
                {{- end }}
                {{- if .Values.tls.secretName }}
                - {name: tls, mountPath: /etc/tikv-tls, readOnly: true}
                {{- end }}
                {{- if $backup.keySecretName }}
                - {name: keys, mountPath: /etc/tikv-keys, readOnly: true}
                {{- end }}

          volumes:
            - name: tmp
              emptyDir: {}
            {{- with $backup.claimName }}
            - name: backups
              persistentVolumeClaim:
                claimName: {{ quote . }}
            {{- end }}
            {{- with .Values.tls.secretName }}
            {{- include "tikv.secretVolume" (dict "name" "tls" "secretName" .) | nindent 12 }}
            {{- end }}
            {{- with $backup.keySecretName }}
            {{- include "tikv.secretVolume" (dict "name" "keys" "secretName" .) | nindent 12 }}
            {{- end }}
{{- end }}
