{{/* The Jobs that run tikv-ctl against the cluster. */}}

{{/*
Where `tikv-ctl` finds the backup `name` in `storage`, which has either a URL or a claim. The name
goes before the options of a URL.
*/}}
{{- define "tikv.location" -}}
{{- $root := .storage.url | default "/backups" }}
{{- $prefix := regexFind "^[^?]*" $root }}
{{- $options := trimPrefix $prefix $root }}
{{- printf "%s/%s%s" (trimSuffix "/" $prefix) .name $options }}
{{- end }}

{{- define "tikv.jobPodSettings" -}}
{{ include "tikv.podSettings" . }}
restartPolicy: Never
{{- with .Values.jobs.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.jobs.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The specification of a Job. `component` labels its pods, `args` is the command of tikv-ctl, and
`storage` is the table of values with its claim, its Secrets and its further flags.
*/}}
{{- define "tikv.jobSpec" -}}
{{- $root := .root }}
{{- $jobs := $root.Values.jobs }}
{{- $storage := .storage -}}
backoffLimit: 3
# A pod that stays pending would otherwise hold back every later Job of its CronJob.
activeDeadlineSeconds: {{ int $jobs.deadlineSeconds }}
template:
  metadata:
    labels:
      {{- include "tikv.labels" $root | nindent 6 }}
      app.kubernetes.io/component: {{ .component }}
  spec:
    {{- include "tikv.jobPodSettings" $root | nindent 4 }}

    containers:
      - name: {{ .component }}
        {{- include "tikv.containerSettings" $root | nindent 8 }}
        command: [tikv-ctl]
        args:
          {{- range concat .args (include "tikv.ctlFlags" $root | splitList "\n") }}
          - {{ quote . }}
          {{- end }}
          {{- if $storage.keySecretName }}
          - --key-file=/etc/tikv-keys/backup.key
          {{- end }}
          {{- range $storage.extraArgs }}
          - {{ quote . }}
          {{- end }}
        env:
          - name: JOB_NAME
            valueFrom:
              fieldRef:
                fieldPath: metadata.labels['batch.kubernetes.io/job-name']
        {{- with $storage.credentialsSecretName }}
        envFrom:
          - secretRef:
              name: {{ quote . }}
        {{- end }}
        resources:
          {{- toYaml $jobs.resources | nindent 10 }}
        volumeMounts:
          - {name: tmp, mountPath: /tmp}
          {{- if $storage.claimName }}
          - {name: backups, mountPath: /backups}
          {{- end }}
          {{- if $root.Values.tls.secretName }}
          - {name: tls, mountPath: /etc/tikv-tls, readOnly: true}
          {{- end }}
          {{- if $storage.keySecretName }}
          - {name: keys, mountPath: /etc/tikv-keys, readOnly: true}
          {{- end }}

    volumes:
      - name: tmp
        emptyDir: {}
      {{- with $storage.claimName }}
      - name: backups
        persistentVolumeClaim:
          claimName: {{ quote . }}
      {{- end }}
      {{- with $root.Values.tls.secretName }}
      {{- include "tikv.secretVolume" (dict "name" "tls" "secretName" .) | nindent 6 }}
      {{- end }}
      {{- with $storage.keySecretName }}
      {{- include "tikv.secretVolume" (dict "name" "keys" "secretName" .) | nindent 6 }}
      {{- end }}
{{- end }}

{{/*
A CronJob that never runs by itself, as the template for `kubectl create job --from`. Unlike a Job,
it is not run again by an upgrade or a synchronization, and its specification may change.
*/}}
{{- define "tikv.jobTemplate" -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .root.Release.Name }}-{{ .component }}
  labels:
    {{- include "tikv.labels" .root | nindent 4 }}
spec:
  suspend: true
  # The 31st of February, in case an operator resumes it.
  schedule: "0 0 31 2 *"
  jobTemplate:
    spec:
      {{- include "tikv.jobSpec" . | nindent 6 }}
{{- end }}
