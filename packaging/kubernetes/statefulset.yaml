apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: stator
  labels: { app.kubernetes.io/name: stator }
spec:
  serviceName: stator
  # Two in each of three zones. Keep it a multiple of the number of zones, so that the nodes' shares are equal.
  replicas: 6
  # All at once: the founder waits for the others, and a pod is ready only after the operator's commit.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and would stop a second pod while one is down. Run ./roll after a change.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app.kubernetes.io/name: stator }
  template:
    metadata:
      labels: { app.kubernetes.io/name: stator }
    spec:
      # Ten seconds until nobody sends requests any more, then requests in flight end and the store closes.
      terminationGracePeriodSeconds: 75
      automountServiceAccountToken: false
      # A service named stator would put variables named STATOR_… into the environment.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # Two pods on one machine could lose two replicas of a key at once.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: stator }
      # Machines without this label get no pod: remove the constraint if yours have no zones.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: stator }
      initContainers:
        # The pod with ordinal 0 founds the cluster, and only if all founders are there and know of none; the
        # others join. Both are ignored by a node that has a cluster, so nothing changes with later starts.
        - name: seeds
          image: busybox:1.37
          command: ["sh", "-eu", "-c"]
          args:
            - |
              ordinal=${POD_NAME##*-}
              base=${POD_NAME%-*}
              seeds=
              i=0
              while [ "$i" -lt "$FOUNDERS" ]; do
                if [ "$i" != "$ordinal" ]; then
                  seeds="$seeds${seeds:+, }\"$base-$i.stator.$POD_NAMESPACE.svc:7410\""
                fi
                i=$((i + 1))
              done
              init=false
              if [ "$ordinal" = 0 ]; then init=true; fi
              printf 'init = %s\njoin = [%s]\n' "$init" "$seeds" > "$CONFIG"
              if [ -n "$ZONE" ]; then printf 'zone = "%s"\n' "$ZONE" >> "$CONFIG"; fi
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # How many pods there were when the cluster was founded. Leave it when you scale.
            - { name: FOUNDERS, value: "6" }
            # Kubernetes 1.35 and later copy this label from the machine. Without it, use `stator cluster zone`.
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - { name: CONFIG, value: /etc/stator/stator.toml }
          resources:
            requests: { cpu: 10m, memory: 16Mi }
            limits: { memory: 16Mi }
          securityContext: &unprivileged
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: config, mountPath: /etc/stator }
      containers:
        - name: stator
          image: stator
          args: [serve, --config, /etc/stator/stator.toml]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: STATOR_NAME, value: $(POD_NAME) }
            # Otherwise there is one for each core of the machine, and each takes memory. Raise it with the limit below.
            - { name: STATOR_SHARDS, value: "4" }
            # /readyz fails first, and the ports stay open until services have taken the pod out.
            - { name: STATOR_SHUTDOWN_DELAY, value: 10s }
            # Probes get through there while clients flood the other ports.
            - { name: STATOR_ADMIN_PORT, value: "7413" }
            - { name: STATOR_ADVERTISE, value: $(POD_NAME).stator.$(POD_NAMESPACE).svc }
            # Not as a file: fsGroup would let its group read it, and Stator refuses such a file.
            - name: STATOR_SECRET
              valueFrom: { secretKeyRef: { name: stator, key: secret } }
            # Nodes reload these files, so a renewed certificate needs no restart.
            - { name: STATOR_TLS, value: required }
            - { name: STATOR_TLS_CERT, value: /tls/tls.crt }
            - { name: STATOR_TLS_KEY, value: /tls/tls.key }
            - { name: STATOR_TLS_CA, value: /tls/ca.crt }
            # To standard error, with the pod's log.
            - { name: STATOR_AUDIT_LOG, value: "-" }
            # For commands run by `kubectl exec`, which sign in with the cluster secret.
            - { name: STATOR_ENDPOINT, value: "https://$(STATOR_ADVERTISE):7411" }
            - { name: STATOR_CACERT, value: /tls/ca.crt }
            - { name: STATOR_USER, value: operator }
          ports:
            - { name: peer, containerPort: 7410 }
            - { name: http, containerPort: 7411 }
            - { name: resp, containerPort: 7412 }
            - { name: admin, containerPort: 7413 }
          # The probes need no user, and the kubelet doesn't verify certificates.
          # A damaged store is salvaged before the node answers: up to two hours are granted.
          startupProbe:
            httpGet: { path: /livez, port: admin, scheme: HTTPS }
            periodSeconds: 5
            failureThreshold: 1440
          livenessProbe:
            httpGet: { path: /livez, port: admin, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Also fails while the pod has no quorum, or is being filled, which holds up the eviction of other pods.
          readinessProbe:
            httpGet: { path: "/readyz?strict=true", port: admin, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext: *unprivileged
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/stator, readOnly: true }
            - { name: tls, mountPath: /tls, readOnly: true }
      volumes:
        - name: config
          emptyDir: { medium: Memory, sizeLimit: 1Mi }
        - name: tls
          secret: { secretName: stator-tls, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 50Gi }
