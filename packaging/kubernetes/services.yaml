# For clients: http://quorate:8080 and redis://quorate:6379 reach any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: { app.kubernetes.io/name: quorate }
spec:
  selector: { app.kubernetes.io/name: quorate }
  ports:
    - { name: client, port: 8080, targetPort: client }
    - { name: redis, port: 6379, targetPort: redis }
---
# For the nodes: gives each a name that it keeps, such as quorate-0.quorate-nodes.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
  labels: { app.kubernetes.io/name: quorate }
spec:
  clusterIP: None
  # Nodes have to find each other before they are ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: quorate }
  ports:
    - { name: client, port: 8080, targetPort: client }
    - { name: admin, port: 8081, targetPort: admin }
    - { name: peer, port: 8082, targetPort: peer }
