{{/* The names, labels and addresses that several objects share. */}}

{{- define "tikv.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the servers, and not the pods of backups. */}}
{{- define "tikv.serverLabels" -}}
{{ include "tikv.labels" . }}
app.kubernetes.io/component: server
{{- end }}

{{- define "tikv.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The DNS domain in which each server has the name of its pod. */}}
{{- define "tikv.peerDomain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The PD addresses of the first `count` servers, separated by commas. */}}
{{- define "tikv.pdAddresses" -}}
{{- $domain := include "tikv.peerDomain" .root }}
{{- $addresses := list }}
{{- range $ordinal := until (int .count) }}
  {{- $address := printf "%s-%d.%s:2379" $.root.Release.Name $ordinal $domain }}
  {{- $addresses = append $addresses $address }}
{{- end }}
{{- join "," $addresses }}
{{- end }}

{{/* The flags with which tikv-ctl reaches the cluster, one on each line. */}}
{{- define "tikv.ctlFlags" -}}
--pd={{ include "tikv.pdAddresses" (dict "root" . "count" .Values.replicas) }}
{{- if .Values.tls.secretName }}
--ca-path=/etc/tikv-tls/ca.crt
--cert-path=/etc/tikv-tls/tls.crt
--key-path=/etc/tikv-tls/tls.key
{{- end }}
{{- end }}
