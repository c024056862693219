{{/* The parts that several pods or containers have in common. */}}

{{- define "tikv.podSettings" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- if not .Values.user.assignedByCluster }}
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  {{- end }}
  # Otherwise the kubelet changes the mode of every data file at every start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- define "tikv.containerSettings" -}}
image: {{ include "tikv.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* A Secret as a volume that only the pod's group can read. */}}
{{- define "tikv.secretVolume" -}}
- name: {{ .name }}
  secret:
    secretName: {{ quote .secretName }}
    defaultMode: 0440
{{- end }}

{{/* The check of the configuration sees the same limits, variables and files as the server. */}}
{{- define "tikv.serverInputs" -}}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  {{- if .Values.spread.zoneLabels }}
  - name: ZONE
    valueFrom:
      fieldRef:
        fieldPath: metadata.labels['topology.kubernetes.io/zone']
  {{- end }}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/tikv}
  - {name: tmp, mountPath: /tmp}
  - {name: config, mountPath: /etc/tikv, readOnly: true}
  {{- if .Values.tls.secretName }}
  - {name: tls, mountPath: /etc/tikv-tls, readOnly: true}
  {{- end }}
  {{- if .Values.encryption.secretName }}
  - {name: keys, mountPath: /etc/tikv-keys, readOnly: true}
  {{- end }}
  {{- if .Values.logBackup.claimName }}
  - {name: backups, mountPath: /backups}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
