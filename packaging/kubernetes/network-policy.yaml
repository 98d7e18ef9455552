# Admit an application's namespace with: kubectl label namespace shop stator-client=true
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: stator
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: stator }
  policyTypes: [Ingress]
  ingress:
    # Nodes, backups and applications. Native clients use the peer port, with a client key.
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: { stator-client: "true" }
      ports:
        - { port: peer }
        - { port: http }
        - { port: resp }
    # Prometheus.
    - from:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: monitoring }
      ports:
        - { port: http }
