{{- /*
Fails an upgrade or a rollback that would remove the pod of a store that is not a tombstone. Helm
runs the Job before it changes any other object.

A rollback runs the hooks that were rendered for the old revision, when the present size of the
cluster was not known. So the Job always runs, and asks PD instead of comparing `replicas`.
*/}}
{{- $name := .Release.Name }}
{{- $domain := include "tikv.peerDomain" . }}
{{- $replicas := int .Values.replicas }}
{{- $ctl := printf "kubectl --namespace %s exec %s-0 -- /etc/tikv/ctl" .Release.Namespace $name -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down-guard
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Less than Helm's default timeout, so that a pod that cannot start fails the Job.
  activeDeadlineSeconds: 240
  # `helm uninstall` does not delete hooks.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "tikv.labels" . | nindent 8 }}
        app.kubernetes.io/component: scale-down-guard
    spec:
      {{- include "tikv.jobPodSettings" . | nindent 6 }}

      containers:
        - name: scale-down-guard
          {{- include "tikv.containerSettings" . | nindent 10 }}
          command: [sh, -c]
          args:
            - |
              refuse() {
                echo "nothing was changed: with replicas={{ $replicas }}, regions could lose their quorum"
                printf '%s\n' "$@"
                echo "or pass --no-hooks to Helm, to remove the pods regardless"
                exit 1
              }

              # PD does not list tombstones.
              if ! stores=$(tikv-ctl {{ include "tikv.ctlFlags" . | replace "\n" " " }} store --json); then
                # An upgrade or a rollback may be what repairs PD, so only a scale-down must wait.
                if getent ahosts {{ $name }}-{{ $replicas }}.{{ $domain }} >/dev/null; then
                  refuse "PD cannot confirm that {{ $name }}-{{ $replicas }} is decommissioned: repair the cluster first"
                fi
                exit 0
              fi

              # Collects the commands in "$@".
              for address in $(echo "$stores" | grep -oE '{{ $name }}-[0-9]+\.{{ regexQuoteMeta $domain }}:20160'); do
                pod=${address%%.*}
                ordinal=${pod##*-}

                if [ "$ordinal" -ge {{ $replicas }} ]; then
                  set -- "$@" "  {{ $ctl }} decommission $address"
                fi
              done

              if [ "$#" -gt 0 ]; then
                refuse "first move the replicas off the stores that would be removed:" "$@"
              fi
          resources:
            {{- toYaml .Values.jobs.resources | nindent 12 }}
          {{- if .Values.tls.secretName }}
          volumeMounts:
            - {name: tls, mountPath: /etc/tikv-tls, readOnly: true}
          {{- end }}

      {{- with .Values.tls.secretName }}

      volumes:
        {{- include "tikv.secretVolume" (dict "name" "tls" "secretName" .) | nindent 8 }}
      {{- end }}
