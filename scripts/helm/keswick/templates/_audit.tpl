{{/* The section `audit`: that of the user's `config`, or else the one of `kes init`, unless `audit.enabled` is false. */}}
{{- define "keswick.audit" -}}
{{- if hasKey .Values.config "audit" }}
{{- toYaml (.Values.config.audit | default dict) }}
{{- else if ne (toString (.Values.audit).enabled) "false" -}}
mode: best-effort
file: { path: /var/log/kes/audit.jsonl }
{{- end }}
{{- end }}

{{/* Not empty if the audit log is in /var/log/kes, and the user has mounted no volume for it. */}}
{{- define "keswick.auditsToDataVolume" -}}
{{- $isOnDataVolume := ((include "keswick.audit" . | fromYaml).file).path | toString | dir | eq "/var/log/kes" }}
{{- range .Values.volumeMounts }}
{{- if has (clean .mountPath) (list "/var/log" "/var/log/kes") }}{{ $isOnDataVolume = false }}{{ end }}
{{- end }}
{{- if $isOnDataVolume }}yes{{ end }}
{{- end }}

{{/* Default sizes of an audit log on the data volume. Fails if the user's sizes leave the keys less than half of it. */}}
{{- define "keswick.auditSizes" -}}
{{- $volume := include "keswick.bytes" .Values.storage.size | int64 }}
{{- $file := (include "keswick.audit" . | fromYaml).file }}
{{- $keep := include "keswick.bytes" (($file.keep).size | default (div $volume 10)) | int64 }}
{{- $rotate := include "keswick.bytes" (($file.rotate).size | default (div $volume 100 | min 104857600)) | int64 }}
{{- /* A full file exists twice while it is compressed. */}}
{{- if gt (add $keep $rotate $rotate) (div $volume 2) }}
{{- fail "the audit log could fill more than half of the data volume: lower config.audit.file.keep.size or rotate.size, or enlarge storage.size" }}
{{- end -}}
keep: { size: "{{ $keep }}" }
rotate: { size: "{{ $rotate }}" }
{{- end }}

{{/* Converts a size of Kubernetes or of config.yml to bytes. */}}
{{- define "keswick.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $number := toString . | regexFind "^[0-9.]+(e[+]?[0-9]+)?" }}
{{- $unit := toString . | trimPrefix $number | trim | trimSuffix "B" }}
{{- if not (and $number (hasKey $units $unit)) }}{{ fail (printf "'%v' in storage.size or config.audit.file is not a size" .) }}{{ end }}
{{- mulf $number (get $units $unit) | int64 }}
{{- end }}
