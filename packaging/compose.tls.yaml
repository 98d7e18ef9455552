# Requires TLS on the five nodes of compose.yaml. In the repository's root:
#
#   stator cert localhost 127.0.0.1 n1 n2 n3 n4 n5
#   sudo chown 65532 stator-tls/localhost-key.pem
#   docker compose -f compose.yaml -f packaging/compose.tls.yaml up -d

x-tls: &tls
  environment:
    STATOR_TLS_CERT: /tls/cert.pem
    STATOR_TLS_KEY: /tls/key.pem
    STATOR_TLS_CA: /tls/ca.pem
    # For the health check and `docker compose exec`.
    STATOR_ENDPOINT: https://localhost:7411
    STATOR_CACERT: /tls/ca.pem
  # Single files, because the folder also has the CA's key.
  volumes:
    - ./stator-tls/localhost.pem:/tls/cert.pem:ro
    - ./stator-tls/localhost-key.pem:/tls/key.pem:ro
    - ./stator-tls/ca.pem:/tls/ca.pem:ro

services:
  n1: *tls
  n2: *tls
  n3: *tls
  n4: *tls
  n5: *tls
