{{/* The checks that values.schema.json does not make. */}}
{{- define "kontiki.validate" -}}
{{- if and .Values.tls.required (not .Values.tls.existingSecret) -}}
{{- fail "tls.required needs tls.existingSecret" -}}
{{- end -}}
{{- if and .Values.tls.required (ne (.Values.tls.mode | default "require") "require") -}}
{{- fail "tls.required needs tls.mode=require" -}}
{{- end -}}
{{- $known := .Files.Lines "settings.txt" -}}
{{- range $key, $_ := .Values.settings -}}
{{- if not (has ($key | lower | replace "_" "-") $known) -}}
{{- fail (printf "settings.%s is not a node setting: see docs/reference/settings.md" $key) -}}
{{- end -}}
{{- end -}}
{{- range $key, $_ := include "kontiki.labels" . | fromYaml -}}
{{- if hasKey ($.Values.podLabels | default dict) $key -}}
{{- fail (printf "podLabels cannot set %s, which the chart sets" $key) -}}
{{- end -}}
{{- end -}}
{{- include "kontiki.validateSizes" . -}}
{{- include "kontiki.validateMemory" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kontiki.name" .) -}}
{{- include "kontiki.validateUpgrade" (dict "root" $ "live" .spec) -}}
{{- end -}}
{{- end -}}

{{/* A node rejects Kubernetes' units, such as 2Gi, and fractions. */}}
{{- define "kontiki.validateSizes" -}}
{{- $env := include "kontiki.container" . | fromYaml | include "kontiki.env" | fromYaml -}}
{{- range $key := .Files.Lines "size-settings.txt" -}}
{{- $size := get $env (printf "KONTIKI_%s" (upper $key | replace "-" "_")) -}}
{{- if and $size (not (regexMatch "^[0-9]+ *(b|[kmg]b?|[kmgt]ib)?$" (lower $size))) -}}
{{- fail (printf "settings.%s (%s) is not a size that a node accepts: use a whole number with KiB, MiB, GiB or TiB" $key $size) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A warning if the pod's limit leaves no room above the node's budget. */}}
{{- define "kontiki.memoryWarning" -}}
{{- $env := include "kontiki.container" . | fromYaml | include "kontiki.env" | fromYaml -}}
{{- $memory := dig "KONTIKI_MEMORY" "512MiB" $env -}}
{{- $limit := ((.Values.resources).limits).memory | default 0 -}}
{{- $limitBytes := include "kontiki.quantityBytes" $limit | int64 -}}
{{- if and $limitBytes (gt (include "kontiki.settingBytes" $memory | mulf 1.5 | int64) $limitBytes) -}}
WARNING: a node with settings.memory {{ $memory }} can exceed resources.limits.memory ({{ $limit }}), and be killed. Set the limit to twice settings.memory.
{{- end -}}
{{- end -}}

{{/* A node fills its budget with caches, so a lower limit gets it killed once it has enough data. */}}
{{- define "kontiki.validateMemory" -}}
{{- $env := include "kontiki.container" . | fromYaml | include "kontiki.env" | fromYaml -}}
{{- $memory := dig "KONTIKI_MEMORY" "512MiB" $env -}}
{{- $limit := ((.Values.resources).limits).memory | default 0 -}}
{{- $limitBytes := include "kontiki.quantityBytes" $limit | int64 -}}
{{- if and $limitBytes (gt (include "kontiki.settingBytes" $memory | int64) $limitBytes) -}}
{{- fail (printf "settings.memory (%s) exceeds resources.limits.memory (%v): set the limit to at least twice settings.memory" $memory $limit) -}}
{{- end -}}
{{- end -}}

{{/* Refuses changes that the StatefulSet with the spec `live` cannot roll out. */}}
{{- define "kontiki.validateUpgrade" -}}
{{- $values := .root.Values -}}
{{- $size := (first .live.volumeClaimTemplates).spec.resources.requests.storage -}}
{{- if ne (include "kontiki.quantityBytes" $size) (include "kontiki.quantityBytes" $values.persistence.size) -}}
{{- fail (printf "persistence.size cannot change from %v to %v while the StatefulSet exists: see docs/operate/kubernetes.md#enlarging-volumes" $size $values.persistence.size) -}}
{{- end -}}
{{- $container := first .live.template.spec.containers -}}
{{- $from := include "kontiki.tlsMode" $container -}}
{{- $to := include "kontiki.container" .root | fromYaml | include "kontiki.tlsMode" -}}
{{- $steps := dict "off" 0 "allow" 1 "prefer" 2 "require" 3 -}}
{{- $distance := sub (get $steps $to) (get $steps $from) -}}
{{- /* Pods in maintenance have no `args`. Stopped nodes may skip steps. */ -}}
{{- $isRolling := and $container.args (gt (int .live.replicas) 1) (int $values.nodes) (not $values.maintenance) -}}
{{- if and $isRolling (or (gt $distance 1) (lt $distance -1)) -}}
{{- fail (printf "TLS cannot change from %s to %s in one upgrade, since old and new pods could not connect: step through tls.mode, as in docs/operate/kubernetes.md#enabling-tls" $from $to) -}}
{{- end -}}
{{- end -}}

{{/* A container's environment, as a YAML map. The last of several values wins. */}}
{{- define "kontiki.env" -}}
{{- $env := dict -}}
{{- range .env -}}
{{- $_ := set $env .name (.value | default "" | toString) -}}
{{- end -}}
{{- toYaml $env -}}
{{- end -}}

{{/* A container's `tls-mode`, or `off`. */}}
{{- define "kontiki.tlsMode" -}}
{{- $env := include "kontiki.env" . | fromYaml -}}
{{- if $env.KONTIKI_TLS_CERTIFICATE }}{{ $env.KONTIKI_TLS_MODE | default "require" }}{{ else }}off{{ end -}}
{{- end -}}

{{/* The bytes in a Kubernetes quantity, such as 1.5Gi or 1e9, or 0 if its unit is unknown. */}}
{{- define "kontiki.quantityBytes" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $unit := toString . | regexFind "[A-Za-z]*$" -}}
{{- toString . | trimSuffix $unit | mulf (get $units $unit) | int64 -}}
{{- end -}}

{{/* The bytes in a node's size setting, such as 512MiB or 1gb, or 0 if its unit is unknown. */}}
{{- define "kontiki.settingBytes" -}}
{{- $units := dict "" 1 "b" 1 "k" 1e3 "m" 1e6 "g" 1e9 "kb" 0x1p10 "mb" 0x1p20 "gb" 0x1p30 "kib" 0x1p10 "mib" 0x1p20 "gib" 0x1p30 "tib" 0x1p40 -}}
{{- regexFind "^[0-9]*" . | mulf (lower . | regexFind "[a-z]*$" | get $units) | int64 -}}
{{- end -}}
