# Hourly backups to a volume; see docs/containers.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 100Gi }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-backup
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            fsGroup: 999
            fsGroupChangePolicy: OnRootMismatch
          containers:
            - name: quorate
              image: quorate:0.4.0
              args: [backup, create, /backup, --keep, 7d]
              env:
                - name: QUORATE_AT
                  value: quorate-0.quorate-nodes,quorate-1.quorate-nodes,quorate-2.quorate-nodes
                - name: QUORATE_PASSWORD
                  valueFrom: { secretKeyRef: { name: quorate, key: password } }
              volumeMounts:
                - { name: backup, mountPath: /backup }
          volumes:
            - { name: backup, persistentVolumeClaim: { claimName: quorate-backup } }
