{{/* The names, labels and addresses that several objects share. */}}

{{/* Selects all pods of the release. A selector cannot change, so it has no label of the user. */}}
{{- define "tikv.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the servers, and not the pods of Jobs. */}}
{{- define "tikv.serverSelector" -}}
{{ include "tikv.selector" . }}
app.kubernetes.io/component: server
{{- end }}

{{- define "tikv.labels" -}}
{{ include "tikv.selector" . }}
{{- with .Values.labels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "tikv.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The DNS domain in which each server has the name of its pod. */}}
{{- define "tikv.peerDomain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/*
The PD addresses of the first three servers, separated by commas. Every cluster has them, and a list
that grew with the cluster would restart every pod.
*/}}
{{- define "tikv.pdAddresses" -}}
{{- $domain := include "tikv.peerDomain" . }}
{{- $addresses := list }}
{{- range $ordinal := until 3 }}
  {{- $address := printf "%s-%d.%s:2379" $.Release.Name $ordinal $domain }}
  {{- $addresses = append $addresses $address }}
{{- end }}
{{- join "," $addresses }}
{{- end }}

{{/* The flags with which tikv-ctl reaches the cluster, one on each line. */}}
{{- define "tikv.ctlFlags" -}}
--pd={{ include "tikv.pdAddresses" . }}
{{- if .Values.tls.secretName }}
--ca-path=/etc/tikv-tls/ca.crt
--cert-path=/etc/tikv-tls/tls.crt
--key-path=/etc/tikv-tls/tls.key
{{- end }}
{{- end }}
