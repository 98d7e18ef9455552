# Create the secrets first, and commit the ring afterwards: see "Kubernetes" in packaging/README.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: stator
resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - network-policy.yaml
  - backup.yaml
images:
  - name: stator
    newName: stator
    newTag: latest
