# An app that needs 40 s to become ready and has no disruption budget. lib/app.sh fills in the words
# in capitals.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: NAME
  namespace: default
  annotations: {liftlock.dev/new-pod-first: "true"}
spec:
  replicas: REPLICAS
  selector:
    matchLabels: {app: NAME}
  template:
    metadata:
      labels: {app: NAME}
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: NAME}
      containers:
        - name: app
          image: liftlock.test/app:1
          imagePullPolicy: Never
          resources: {requests: {cpu: 100m}}
          readinessProbe:
            httpGet: {path: /, port: 8080}
            initialDelaySeconds: 40
            periodSeconds: 1
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
---
apiVersion: v1
kind: Service
metadata:
  name: NAME
  namespace: default
spec:
  type: NodePort
  selector: {app: NAME}
  ports:
    - {port: 80, targetPort: 8080, nodePort: PORT}
