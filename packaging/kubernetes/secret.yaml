# Fill in both values, for example from `openssl rand -hex 16`. Nodes do not start without them.
apiVersion: v1
kind: Secret
metadata:
  name: quorate
stringData:
  cluster-secret: ""
  password: ""
