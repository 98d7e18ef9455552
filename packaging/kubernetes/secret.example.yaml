# The three secrets that the manifests use. They are not part of the kustomization, so that nobody applies these values;
# packaging/README.md creates them with kubectl.
#
# The cluster secret, as `stator secret` prints it. Change it in three rounds, and replace all pods after each:
#   1. two lines: old, new
#   2. two lines: new, old (then distribute new client keys)
#   3. one line: new
# Without round 1, a restarted pod uses a secret that the others don't accept yet, and is cut off.
apiVersion: v1
kind: Secret
metadata:
  name: stator
type: Opaque
stringData:
  secret: replace-me-with-the-output-of-stator-secret
---
# One certificate for stator-client.stator.svc and *.stator.stator.svc. cert-manager writes the same three keys.
apiVersion: v1
kind: Secret
metadata:
  name: stator-tls
type: kubernetes.io/tls
stringData:
  tls.crt: replace-me-with-the-certificate
  tls.key: replace-me-with-its-private-key
  ca.crt: replace-me-with-the-certificate-of-the-ca
---
# Each key becomes a variable of the backup job. BACKUP_KEY encrypts the backups: keep a copy outside the cluster.
apiVersion: v1
kind: Secret
metadata:
  name: stator-backup
type: Opaque
stringData:
  STATOR_TOKEN: replace-me-with-the-token-of-the-backup-user
  BACKUP_TARGET: s3://BUCKET/FOLDER
  BACKUP_KEY: replace-me-with-another-output-of-stator-secret
  AWS_ACCESS_KEY_ID: replace-me
  AWS_SECRET_ACCESS_KEY: replace-me
  AWS_REGION: eu-west-1
