# A nightly encrypted backup to S3, configured by the secret stator-backup (see secret.example.yaml).
apiVersion: batch/v1
kind: CronJob
metadata:
  name: stator-backup
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A retry continues the interrupted backup.
      backoffLimit: 3
      # A job that can't start would otherwise block all later ones.
      activeDeadlineSeconds: 82800
      template:
        metadata:
          # Not the nodes' label, or the services would send requests here.
          labels: { app.kubernetes.io/name: stator-backup }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile: { type: RuntimeDefault }
          # The image has no shell, so two containers make a sequence: the prune runs only after a complete backup.
          initContainers:
            - name: backup
              image: stator
              args: [backup, $(BACKUP_TARGET)]
              envFrom: &secret
                - secretRef: { name: stator-backup }
              env: &variables
                - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
                - { name: STATOR_ENDPOINT, value: "https://stator-client.$(NAMESPACE).svc:7411" }
                - { name: STATOR_CACERT, value: /tls/ca.crt }
                - { name: STATOR_BACKUP_KEY_FILE, value: /backup/key }
              resources: &resources
                requests: { cpu: 250m, memory: 512Mi }
              securityContext: &unprivileged
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts: &mounts
                - { name: ca, mountPath: /tls, readOnly: true }
                - { name: key, mountPath: /backup, readOnly: true }
          containers:
            - name: prune
              image: stator
              args: [backup, prune, $(BACKUP_TARGET), --keep, "7", --keep-within, 30days]
              envFrom: *secret
              env: *variables
              resources: *resources
              securityContext: *unprivileged
              volumeMounts: *mounts
          volumes:
            - name: ca
              secret:
                secretName: stator-tls
                items: [{ key: ca.crt, path: ca.crt }]
            - name: key
              secret:
                secretName: stator-backup
                defaultMode: 0440
                items: [{ key: BACKUP_KEY, path: key }]
